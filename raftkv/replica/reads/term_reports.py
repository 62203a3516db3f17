"""What this node may tell a gateway that confirms reads; docs/internals/gateway-reads.md says why.

The gateway counts the reports, so each rule about what a node may claim is enforced here.
"""

from __future__ import annotations

from raftkv.replica.context import ReplicaContext
from raftkv.types import Configuration
from raftkv.types.term_report import TermReport


class TermReports:
    """Makes the reports of one node."""

    def __init__(self, context: ReplicaContext) -> None:
        self._context = context
        self._core = context.core
        self._configuration: Configuration | None = None  # that of the report
        self._report = TermReport("", 0, "", "")

    def current(self) -> TermReport:
        """Return this node's report; the same object for as long as nothing changes."""
        core, report = self._core, self._report
        if not core.is_leader:
            # Only this shows a follower that the gateway's clients wait for it.
            self._context.demand.note(self._context.clock.now_ms())
        # A node without a leader may be an old copy of a directory that no peer has examined.
        term = core.term if core.leader_id is not None and self._context.stopped is None else 0
        configuration = core.configuration
        if (
            configuration is not self._configuration
            or term != report.term
            or core.disk_id != report.disk_id
            or core.is_leader != bool(report.voters)
        ):
            voters = voters_of(configuration) if core.is_leader else ()
            report = TermReport(configuration.cluster_id, term, core.node_id, core.disk_id, voters)
            self._configuration, self._report = configuration, report
        return report

    def for_unconfirmed_reads(self) -> TermReport | None:
        """Return what a gateway must confirm if this leader reads now; None if it needs a round."""
        context, core = self._context, self._core
        is_current = core.has_own_noop and context.store.applied_index >= core.commit_index
        is_steady = core.transfer_target is None and not core.has_uncommitted_configuration
        return self.current() if is_current and is_steady and context.stopped is None else None


def voters_of(configuration: Configuration) -> tuple[tuple[str, str], ...]:
    return tuple((member.id, member.disk_id) for member in configuration.voters)
