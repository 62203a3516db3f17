"""Checks that a new connection leads to the right cluster, before anything else is sent. No I/O.

A node names its cluster without a login, so no password goes to another one.

Invariant: a node that does not prove the pinned id is refused, whatever the reason. Without a pin,
`served_cluster` decides.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Generator
from typing import Any, Final

from raftkv.client.protocol import Login, encode_request
from raftkv.client.replies import to_mapping
from raftkv.client.served_cluster import ServedCluster
from raftkv.errors import ProtocolError

ASK_CLUSTER_ID: Final = (b"HELLO", b"CLUSTERID")
ASK_STATUS: Final = (b"RAFT", b"STATUS")
_REMEDY: Final = "restore the lost data, or create a new client to use the other cluster"
_Steps = Generator[tuple[bytes, ...], object]


class WrongClusterError(ConnectionError):
    """A node has not proved that it belongs to the right cluster.

    Attributes:
        found: What it said instead, as returned by `cluster_in`.
    """

    def __init__(self, text: str, found: str | None = None) -> None:
        super().__init__(text)
        self.found = found


class ClusterCheck:
    """The check of one connection: while there is a `request`, send it and `receive` the reply.

    Args:
        pin: The only cluster to accept.
        login: For the questions to a successor of `served`.
        served: Without a pin, the cluster so far; a successor that passes the check replaces it.
        needs_reply: Ask even if any cluster will do, to show that the node runs.

    Attributes:
        found: The node's cluster, as returned by `cluster_in`.
    """

    def __init__(
        self, pin: str | None, login: Login | None = None, *,
        served: ServedCluster | None = None, needs_reply: bool = False,
    ) -> None:  # fmt: skip
        self.request = b""
        self.found: str | None = None
        self._served = served if pin is None else None
        if pin is not None or served is not None or needs_reply:
            self._steps = self._check(pin, login)
            self.receive(None)

    @property
    def is_first_contact(self) -> bool:
        """Whether to send `ASK_STATUS` after the login, and give the reply to `remember`."""
        return bool(self.found) and self._served is not None and not self._served.cluster_id

    def remember(self, reply: object) -> None:
        """Make the node's cluster the served one, even if the user may not ask for the status."""
        assert self._served is not None
        status = _fields(reply)
        # A witness does not know the revision.
        if status.get("raft_member_role") != "witness":
            self._served.use(self.found or "", status.get("raft_revision", 0))

    def receive(self, reply: object) -> None:
        """Take the reply to `request`.

        Raises:
            WrongClusterError: The connection must not be used.
            ConnectionError: The node takes no more clients; the text is the node's.
        """
        try:
            self.request = encode_request(self._steps.send(reply))
        except StopIteration:
            self.request = b""

    def _check(self, pin: str | None, login: Login | None) -> _Steps:
        reply = yield ASK_CLUSTER_ID
        found = self.found = cluster_in(reply)
        if found is None and "max number of clients" in str(reply):
            raise ConnectionError(str(reply))
        if pin is not None:
            _check_pin(reply, found, pin)
        elif self._served and found is not None and self._served.obstacle(found, None):
            yield from _check_successor(found, self._served, login)


def _check_successor(found: str, served: ServedCluster, login: Login | None) -> _Steps:
    """Follow a cluster other than the served one if it may replace that, and has a leader."""
    if not found:
        raise WrongClusterError(served.obstacle(found, None), found)
    reply = None if login is None else (yield (b"AUTH", *login))
    revision = None
    if not isinstance(reply, Exception):
        reply = yield ASK_STATUS
        status = _fields(reply)
        if status and not status.get("raft_leader_id"):
            raise WrongClusterError(f"it belongs to another cluster, {found}, without a leader")
        revision = status.get("raft_revision")
    # A restricted user may still read, or open a session, whose ids begin where the revisions do.
    if str(reply).startswith("NOPERM"):
        reply = yield (b"KV", b"HISTORY")
        revision = _fields(reply).get("newest")
    if str(reply).startswith("NOPERM"):
        reply = yield (b"KV", b"SESSION", b"OPEN", b"TTL", b"1000")
        revision = reply if isinstance(reply, int) else None
    if obstacle := served.obstacle(found, revision):
        said = f" ({reply!s:.200})" if revision is None else ""
        raise WrongClusterError(f"{obstacle}{said}; {_REMEDY}", found)
    served.use(found, revision or 0)


def _fields(reply: object) -> dict[str, Any]:
    with contextlib.suppress(ProtocolError):
        return to_mapping(reply)
    return {}


def _check_pin(reply: object, found: str | None, pin: str) -> None:
    if found is None:
        raise WrongClusterError(
            f"cannot tell whether it belongs to the pinned cluster {pin}: it answers HELLO "
            f"CLUSTERID with {reply!s:.200}"
        )
    if not found:
        raise WrongClusterError(f"it has not joined the pinned cluster {pin} yet", found)
    if found != pin:
        raise WrongClusterError(f"it belongs to cluster {found}, not to the pinned {pin}", found)


def cluster_in(reply: object) -> str | None:
    """Return the id in a reply; "" if the node has no cluster, None if it did not say."""
    if isinstance(reply, bytes) and re.fullmatch(rb"([0-9a-f]{32})?", reply):
        return reply.decode()
    return None


def several_clusters(clusters: dict[str, str]) -> str:
    """Name each cluster with its nodes, given the cluster at each address; "" if they agree."""
    groups: dict[str, list[str]] = {}
    for address, cluster in sorted(clusters.items()):
        if cluster:
            groups.setdefault(cluster, []).append(address)
    if len(groups) < 2:
        return ""
    named = (f"cluster {cluster} at {', '.join(group)}" for cluster, group in groups.items())
    return f"the nodes belong to {len(groups)} clusters: {'; '.join(named)}"
