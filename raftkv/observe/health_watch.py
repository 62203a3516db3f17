"""Watches for conditions that stop writes or soon will, and logs when they begin and end.

The node calls `check` once per `CHECK_S`. Durations are counted in checks, so a pause of this
process does not look like a lasting fault of its peers.

Invariants:
* A condition is logged once when it begins and once when it ends.
* It ends only after it has been absent for several checks, so flapping does not flood the log.
* Peers that start or restart within a few seconds cause no line.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from raftkv.seams import Observer
from raftkv.types import NEAR_LIMIT_SHARE, Status, size_text
from raftkv.types.status import TOO_OLD_ADVICE, TOO_OLD_CAUSE

CHECK_S: Final = 1.0
# A peer counts as unreachable after this many checks without a link. A node that normally waits to
# be dialed has dialed the peer by then, and knows the cause.
UNREACHABLE_CHECKS: Final = 10
# A lost majority is logged sooner, except while the node's peers may still be starting.
_NO_MAJORITY_CHECKS: Final = 3
CALM_CHECKS: Final = 5

# The metrics of `HealthWatch.memory_gauges`.
MEMORY_METRICS: Final[Mapping[str, str]] = {
    "limit_bytes": "The memory limit that the process is nearest to: that of its cgroup, "
    "a ulimit, or the machine's memory",
    "used_bytes": "Memory of the process that counts against that limit",
}

# Kinds of warnings that the status words itself, and the events of their beginning and end.
_EVENTS: Final = {
    "backup": ("backup_overdue", "backup_current"),
    "archive": ("archive_behind", "archive_current"),
    "settings": ("settings_ignored", "settings_agree"),
    "slow_disk": ("disk_slow", "disk_recovered"),
    "lag": ("node_behind", "node_caught_up"),
    "search": ("search_unavailable", "search_available"),
    "script": ("script_refused", "script_refusals_ended"),
    "budget": ("budget_exhausted", "budget_available"),
}
# These wait, because a node that has just started or joined may not have applied the whole log.
_REPLAY_CHECKS: Final = 3


class _Condition:
    """Turns periodic observations into one beginning and one end.

    Attributes:
        is_active: Whether it has begun and not ended.
        present_checks: Consecutive checks that found it, up to now.
        lasted_checks: Checks from the first that found it to the last.
    """

    def __init__(self) -> None:
        self.is_active = False
        self.present_checks = 0
        self.lasted_checks = 0
        self._absent_checks = 0

    def changes(self, is_present: bool, delay_checks: int = 1) -> bool:
        """Record one observation, and return whether `is_active` changed."""
        was_active = self.is_active
        if is_present:
            self.present_checks += 1
            self.lasted_checks = (
                self.lasted_checks + self._absent_checks + 1 if was_active else self.present_checks
            )
            self._absent_checks = 0
            self.is_active = was_active or self.present_checks >= delay_checks
        else:
            self.present_checks = 0
            self._absent_checks += 1
            self.is_active = was_active and self._absent_checks < CALM_CHECKS
        return self.is_active != was_active


class HealthWatch:
    """Logs conditions, and words the warnings that a replica cannot know by itself.

    Attributes:
        memory_warning: `Status.memory_warning` as of the last check.
        peer_warning: `Status.peer_warning` as of the last check.
        memory_gauges: The values of `MEMORY_METRICS` as of the last check.
    """

    def __init__(self, observer: Observer) -> None:
        self.memory_warning = ""
        self.peer_warning = ""
        self.memory_gauges: dict[str, int] = {}
        self._observer = observer
        self._checks = 0
        self._near_maxmemory = _Condition()
        self._at_maxmemory = _Condition()
        self._near_memory_limit = _Condition()
        self._memory_full = _Condition()
        self._no_majority = _Condition()
        self._by_kind = {kind: _Condition() for kind in _EVENTS}
        self._peers: dict[str, _Condition] = {}

    def check(
        self,
        status: Status,
        unlinked: Mapping[str, str],
        memory: tuple[str, int, int],
        shortage: str = "",
    ) -> None:
        """Look at the node once.

        Args:
            status: The replica's status.
            unlinked: The cause, for each other member to which no link is up.
            memory: The name and size of the nearest memory limit, and the bytes used of it.
            shortage: The replica's own warning about memory.
        """
        self._checks += 1
        self._check_peers(status, unlinked)
        self._check_majority(status)
        self._check_dataset(status)
        self._check_memory(shortage, *memory)
        if self._memory_full.changes(status.memory_full):
            self._log(shortage if status.memory_full else "", "memory_full", "memory_available")
        warnings = status.warnings_by_kind
        for kind, condition in self._by_kind.items():
            if condition.changes(bool(warnings[kind]), _REPLAY_CHECKS):
                self._log(warnings[kind], *_EVENTS[kind])

    def _check_peers(self, status: Status, unlinked: Mapping[str, str]) -> None:
        members = [one for one in status.configuration.members if one.id != status.node_id]
        self._peers = {one.id: self._peers.get(one.id) or _Condition() for one in members}
        unreachable = []
        for member in members:
            peer, cause = self._peers[member.id], unlinked.get(member.id)
            changed = peer.changes(cause is not None, UNREACHABLE_CHECKS)
            if peer.is_active and cause not in (None, TOO_OLD_CAUSE):
                unreachable.append(f"{member.id} at {member.peer} ({cause})")
            if changed and peer.is_active:
                self._observer.event(
                    "peer_unreachable", node=member.id, address=member.peer, cause=cause
                )
            elif changed:
                after_s = round(peer.lasted_checks * CHECK_S)
                self._observer.event("peer_reachable", node=member.id, after_s=after_s)
        texts = [f"cannot reach {', '.join(unreachable)}"] if unreachable else []
        if too_old := [one.id for one in members if unlinked.get(one.id) == TOO_OLD_CAUSE]:
            texts.insert(0, f"refuses {', '.join(too_old)} as older than 0.7.0: {TOO_OLD_ADVICE}")
        self.peer_warning = "; ".join(texts)

    def _check_majority(self, status: Status) -> None:
        is_starting = self._checks < UNREACHABLE_CHECKS
        delay = UNREACHABLE_CHECKS if is_starting else _NO_MAJORITY_CHECKS
        warning = status.majority_warning
        if self._no_majority.changes(bool(warning), delay):
            self._log(warning, "majority_lost", "majority_restored")

    def _check_dataset(self, status: Status) -> None:
        warning, is_full = status.maxmemory_warning, status.maxmemory_reached
        if self._at_maxmemory.changes(is_full):
            self._log(warning if is_full else "", "maxmemory_reached", "maxmemory_left")
        if self._near_maxmemory.changes(bool(warning)) and not is_full:
            self._log(warning, "maxmemory_near", "maxmemory_cleared")

    def _check_memory(self, shortage: str, name: str, limit_bytes: int, used_bytes: int) -> None:
        self.memory_gauges = {"limit_bytes": limit_bytes, "used_bytes": used_bytes}
        self.memory_warning = ""
        if used_bytes >= NEAR_LIMIT_SHARE * limit_bytes:
            self.memory_warning = (
                f"memory nearly exhausted: the process uses {size_text(used_bytes)} of "
                f"{size_text(limit_bytes)} ({name}); give it more, or delete keys"
            )
        warning = shortage or self.memory_warning
        if self._near_memory_limit.changes(bool(warning)):
            self._log(warning, "memory_near_limit", "memory_cleared")

    def _log(self, warning: str, began: str, ended: str) -> None:
        if warning:
            self._observer.event(began, reason=warning)
        else:
            self._observer.event(ended)
