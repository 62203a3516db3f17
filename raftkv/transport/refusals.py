"""Reports refused handshakes to the log and to the node, and remembers which peers are too old."""

from __future__ import annotations

from collections.abc import Callable

from raftkv.kv.catalog import cluster_version
from raftkv.seams import Observer
from raftkv.transport.dialer import Backoff
from raftkv.transport.handshake import Refusal, RefusalReason
from raftkv.transport.link import PeerLink
from raftkv.types import NodeId
from raftkv.types.status import TOO_OLD_ADVICE

# The same refusal for the same node is logged at most once per this interval.
REFUSAL_REPEAT_S = 60.0
# Maximum refusals remembered for that, since an unauthenticated peer can claim any id.
LOGGED_REFUSALS_MAX = 1000
# A peer that is too old and still runs is refused again within this time.
TOO_OLD_S = 2 * Backoff.REFUSED_S_MAX
_OLD_NODE = (
    "after `raftkv recover` or `restore`, a node of the old cluster must be stopped; it can join "
    "the new one only with an empty data directory"
)
_OTHER_COPY = (
    "unless they belong to different copies of the cluster, run that command on both with one "
    "token; a node with an empty directory needs a config from `raftkv member config`"
)
_ADVICE = {RefusalReason.OTHER_CLUSTER: _OLD_NODE, RefusalReason.OTHER_TOKEN: _OTHER_COPY}


class RefusalReporter:
    """Passes every refusal on, but logs repeats rarely, since a peer may retry often."""

    def __init__(self, observer: Observer, on_refused: Callable[[NodeId, Refusal], None]) -> None:
        self._observer = observer
        self._on_refused = on_refused
        self._logged_s: dict[tuple[NodeId, str], float] = {}
        self._too_old_s: dict[NodeId, float] = {}

    def is_too_old(self, node: NodeId, now_s: float) -> bool:
        """Whether `node` was lately refused for running a release before 0.7.0."""
        return node in self._too_old_s and now_s - self._too_old_s[node] < TOO_OLD_S

    def linked(self, node: NodeId) -> None:
        self._too_old_s.pop(node, None)

    def report(self, link: PeerLink, refusal: Refusal, now_s: float) -> None:
        advice = _ADVICE.get(refusal.reason)
        if _has_too_old_peer(link, refusal):
            advice = TOO_OLD_ADVICE
            # The id is a dialer's target, or proven, or empty.
            self._too_old_s[link.node_id] = now_s
        logged_s = self._logged_s.get((link.node_id, link.close_reason))
        if logged_s is None or now_s - logged_s >= REFUSAL_REPEAT_S:
            if len(self._logged_s) >= LOGGED_REFUSALS_MAX:
                self._logged_s.clear()
            self._logged_s[link.node_id, link.close_reason] = now_s
            self._observer.event(
                "peer_link_refused",
                node=link.node_id,
                address=link.address,
                reason=link.close_reason,
                by_peer=refusal.by_peer,
                proven=refusal.proven,
                **({"advice": advice} if advice else {}),
            )
        if link.node_id:
            self._on_refused(link.node_id, refusal)


def _has_too_old_peer(link: PeerLink, refusal: Refusal) -> bool:
    """Whether the peer runs a release before 0.7.0, by its protocol or by its cluster version."""
    peer = link.handshake.peer
    return (
        refusal.reason is RefusalReason.TOO_OLD
        and not refusal.by_peer
        and (peer is None or peer.hello.cluster_version < cluster_version.OLDEST_SERVED)
    )
