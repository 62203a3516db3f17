"""Checks that a new connection leads to the pinned cluster, before anything else is sent. No I/O.

A node names its cluster without a login, so no password goes to another one. Nodes up to 0.3.0
give only a digest of the id, and only after a login.

Invariant: a node that does not prove the pinned id is refused, whatever the reason.
"""

from __future__ import annotations

import re
from collections.abc import Generator
from typing import Final

from raftkv.client.protocol import Login, encode_request
from raftkv.types.cluster_ids import redis_id

ASK_CLUSTER_ID: Final = (b"HELLO", b"CLUSTERID")
_DIGEST = re.compile(rb"(?:^|master_replid:)([0-9a-f]{40})")


class WrongClusterError(ConnectionError):
    """A node has not proved that it belongs to the pinned cluster.

    Attributes:
        found: What it said instead, as returned by `cluster_in`.
    """

    def __init__(self, text: str, found: str | None = None) -> None:
        super().__init__(text)
        self.found = found


class ClusterCheck:
    """The check of one connection: while there is a `request`, send it and `receive` the reply.

    With `needs_reply`, it asks even without a pin, to show that the node runs.
    """

    def __init__(self, pin: str | None, login: Login | None, *, needs_reply: bool = False) -> None:
        self.request = b""
        if pin is not None or needs_reply:
            self._steps = _steps(pin, login)
            self.receive(None)

    def receive(self, reply: object) -> None:
        """Take the reply to `request`.

        Raises:
            WrongClusterError: The connection must not be used.
            ConnectionError: The login that the check needed was refused; the text is the node's.
        """
        try:
            self.request = encode_request(self._steps.send(reply))
        except StopIteration:
            self.request = b""


def _steps(pin: str | None, login: Login | None) -> Generator[tuple[bytes, ...], object, None]:
    reply = yield ASK_CLUSTER_ID
    found = cluster_in(reply)
    if found is None and "max number of clients" in str(reply):
        raise ConnectionError(str(reply))
    if pin is None:
        return
    if found is None and login is not None:
        reply = yield (b"AUTH", *login)
        if isinstance(reply, Exception):
            raise ConnectionError(str(reply))
    for question in ((b"CLUSTER", b"MYSHARDID"), (b"INFO", b"replication")):
        if found is None:
            reply = yield question
            found = cluster_in(reply)
    if found is None:
        raise WrongClusterError(
            f"cannot tell whether it belongs to the pinned cluster {pin}; up to 0.3.0, that needs "
            f"a login with +cluster|myshardid or +info ({reply!s:.200})"
        )
    if not found:
        raise WrongClusterError(f"it has not joined the pinned cluster {pin} yet", found)
    if cluster_key(found) != cluster_key(pin):
        raise WrongClusterError(
            f"it belongs to {cluster_name(found)}, not to the pinned {pin}", found
        )


def cluster_in(reply: object) -> str | None:
    """Return the id or digest in a reply; "" if the node has no cluster, None if it did not say."""
    if not isinstance(reply, bytes):
        return None
    if re.fullmatch(rb"([0-9a-f]{32})?", reply):
        return reply.decode()
    if (found := _DIGEST.search(reply)) is None:
        return None
    digest = found[1].decode()
    return "" if digest == redis_id("") else digest


def is_digest(cluster: str) -> bool:
    """Whether a result of `cluster_in` is only the digest of an id."""
    return len(cluster) == 40


def cluster_key(cluster: str) -> str:
    """Return a value that is equal for an id and its digest."""
    return cluster if not cluster or is_digest(cluster) else redis_id(cluster)


def cluster_name(cluster: str) -> str:
    return (
        f"the cluster with master_replid {cluster}" if is_digest(cluster) else f"cluster {cluster}"
    )


def several_clusters(clusters: dict[str, str]) -> str:
    """Name each cluster with its nodes, given the cluster at each address; "" if they agree."""
    groups: dict[str, list[str]] = {}
    for address, cluster in sorted(clusters.items()):
        if cluster:
            groups.setdefault(cluster_key(cluster), []).append(address)
    if len(groups) < 2:
        return ""
    named = (
        f"{cluster_name(min((clusters[one] for one in group), key=len))} at {', '.join(group)}"
        for group in groups.values()
    )
    return f"the nodes belong to {len(groups)} clusters: {'; '.join(named)}"
