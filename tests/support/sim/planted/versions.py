"""Planted bugs in the switch to a new cluster version; see `consensus`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from raftkv.kv.catalog import cluster_version
from raftkv.replica.cluster.version_upgrade import VersionUpgrade


def _all_that_answer(switch: Any, node: Any) -> int:
    """Assume that a member that is down has been upgraded."""
    hello = switch._linked.get(node)
    return hello.cluster_version if hello is not None else cluster_version.NEWEST


def plant_all(mutant: Callable[..., Any], patched: Callable[..., Any]) -> None:
    """Register this module's bugs, using the helpers of `consensus`."""
    mutant("switch early", "the cluster version is not raised while a member is down")(
        lambda: patched(VersionUpgrade, _known_by=_all_that_answer)
    )
    mutant("old links", "a node of too old a version gets no link")(
        lambda: patched(VersionUpgrade, required=lambda _switch, _level: 0)
    )
