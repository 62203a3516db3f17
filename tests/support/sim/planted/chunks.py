"""Planted bugs in chunked commands; see `consensus`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from raftkv.kv.state.views import View

_INIT = View.__init__


def _without_parts(view: Any, *args: Any) -> None:
    _INIT(view, *args)
    view.command_chunks = {}


def plant_all(mutant: Callable[..., Any], patched: Callable[..., Any]) -> None:
    """Register this module's bugs, using the helpers of `consensus`."""
    mutant("parts", "a snapshot includes the chunks of incomplete commands")(
        lambda: patched(View, __init__=_without_parts)
    )
