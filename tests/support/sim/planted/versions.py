"""Planted bugs in the switch to a new cluster version."""

from __future__ import annotations

from typing import Any

from raftkv.kv.catalog import cluster_version
from raftkv.replica.writes.version_upgrade import VersionUpgrade
from tests.support.sim.planted.registry import patch_bug


def _all_that_answer(switch: Any, node: Any) -> int:
    """Assume that a member that is down has been upgraded."""
    hello = switch._linked.get(node)
    return hello.cluster_version if hello is not None else cluster_version.NEWEST


patch_bug("switch early", "the cluster version is not raised while a member is down",
          VersionUpgrade, _known_by=_all_that_answer)  # fmt: skip
patch_bug("old links", "a node of too old a version gets no link",
          VersionUpgrade, required=lambda _switch, _level: 0)  # fmt: skip
