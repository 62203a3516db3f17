"""Planted bugs in chunked commands."""

from __future__ import annotations

from typing import Any

from raftkv.kv.state.views import View
from tests.support.sim.planted.registry import patch_bug

_INIT = View.__init__


def _without_parts(view: Any, *args: Any) -> None:
    _INIT(view, *args)
    view.command_chunks = {}


patch_bug("parts", "a snapshot includes the chunks of incomplete commands",
          View, __init__=_without_parts)  # fmt: skip
