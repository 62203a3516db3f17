"""Asks every member for its activity.

One node is asked to collect all samples over its peer links, so a single reachable address is
enough. The members that it cannot ask, as for a user without RAFT ON, are asked directly, all at
once. Every request has a timeout shorter than the time after which a node stops measuring.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from raftkv import Client
from raftkv.cli.top.figures import Answer, fields_of, sample_of
from raftkv.client.cluster_check import several_clusters
from raftkv.client.retry_policy import Request
from raftkv.client.status import direct_address, members_from_reply, status_from_reply
from raftkv.errors import CommandError, DefiniteError, NoLeaderError, RequestError

# A node waits 2 s for a peer, and as long for a leader that could confirm a login.
_REPLY_S: Final = 2.5
_INFO_S: Final = 1.0
# More rows than are shown: what is busy in the cluster need not be first on any one node.
_ROWS_MIN: Final = 100
_DENIED: Final = ("NOPERM", "NOAUTH", "WRONGPASS")


def _ask(client: Client[bytes], timeout_s: float, line: str) -> Any:
    """Return the reply to a request that changes nothing, or its error."""
    request = Request(tuple(line.encode().split()), reads=True, stateful=False)
    (reply,) = client.within(timeout_s).converse([request])
    return reply


def _cluster_of(status: Any) -> str:
    """Return the cluster id in a reply to RAFT STATUS; "" if it has none."""
    return "" if isinstance(status, RequestError) else status_from_reply("", status).cluster_id


class Poller:
    """Polls one cluster repeatedly."""

    def __init__(self, client: Client[bytes], count: int) -> None:
        """Prepare to ask each node for at least `count` rows of each kind."""
        self._client = client
        self._top = f"RAFT TOP {max(count, _ROWS_MIN)}"
        self._home: Client[bytes] | None = None
        self._cluster = ""

    def poll(self) -> list[Answer]:
        """Return one answer per member.

        Raises:
            RequestError: No node answers, two clusters do, or the user may not ask.
        """
        home = self._home or self._find_home()
        self._home = None
        reply = _ask(home, _REPLY_S, f"RAFT ON * {self._top}")
        collected = {} if isinstance(reply, RequestError) else fields_of(reply)
        answers = {
            node: Answer(node, sample_of(one))
            for node, one in collected.items()
            if not isinstance(one, RequestError)
        }
        if not answers or len(answers) < len(collected):
            members = _ask(home, _INFO_S, "RAFT MEMBERS")
            if isinstance(members, RequestError) and not answers:
                home = self._find_home()
                members = _ask(home, _INFO_S, "RAFT MEMBERS")
                if isinstance(members, RequestError):
                    raise members
            listed = [] if isinstance(members, RequestError) else members_from_reply(members)
            addresses = {str(one.get("id")): direct_address(one) for one in listed}
            missing = [node for node in {**collected, **addresses} if node not in answers]

            def ask(node: str) -> Answer:
                return self._ask_directly(node, addresses.get(node), collected.get(node))

            with ThreadPoolExecutor(max_workers=len(missing) or 1) as threads:
                answers.update(zip(missing, threads.map(ask, missing), strict=True))
        denials = [one.error for one in answers.values() if one.error.startswith(_DENIED)]
        if denials and not any(one.sample for one in answers.values()):
            raise CommandError(denials[0])
        self._home = home
        return [answers[node] for node in sorted(answers)]

    def _find_home(self) -> Client[bytes]:
        """Return a client of a node that answers, preferably one that knows the leader."""
        addresses = self._client.addresses
        nodes = [self._client.node(address) for address in addresses]
        with ThreadPoolExecutor(max_workers=len(nodes)) as threads:
            replies = list(threads.map(lambda node: _ask(node, _REPLY_S, "RAFT STATUS"), nodes))
        clusters = list(map(_cluster_of, replies))
        if conflict := several_clusters(dict(zip(addresses, clusters, strict=True))):
            raise DefiniteError(conflict)
        self._cluster = max(clusters)
        best, best_rank = None, 0
        for node, reply in zip(nodes, replies, strict=True):
            if isinstance(reply, RequestError):
                # The user may lack only this permission.
                rank = int(isinstance(reply, CommandError) and reply.code == "NOPERM")
            else:
                rank = 2 + bool(fields_of(reply).get("raft_leader_id"))
            if rank > best_rank:
                best, best_rank = node, rank
        if best is None:
            raise next((one for one in replies if isinstance(one, CommandError)), replies[0])
        return best

    def _ask_directly(self, node: str, address: str | None, collected: object) -> Answer:
        """Ask a member on its client port; `collected` is the error that RAFT ON gave for it."""
        before = f"{collected}; ".removeprefix("NOTAPPLIED ") if collected else ""
        if not address:
            return Answer(node, error=before.rstrip("; ") or "its address is unknown")
        client = self._client.node(address)
        text = _ask(client, _INFO_S, "INFO")
        if isinstance(text, RequestError) and not isinstance(text, CommandError):
            return Answer(node, error=f"{before}{text}")
        lines = text.decode("utf-8", "replace").splitlines() if isinstance(text, bytes) else []
        info = dict(line.split(":", 1) for line in lines if ":" in line)
        if info.get("raft_node_id", node) != node:
            return Answer(node, error=f"{before}another node answers at {address}")
        cluster = info.get("raft_cluster_id")
        if cluster and self._cluster not in ("", cluster):
            return Answer(node, error=f"{before}{address} belongs to cluster {cluster}")
        reply = _ask(client, _REPLY_S, self._top)
        if not isinstance(reply, RequestError):
            return Answer(node, sample_of(reply))
        error = str(reply)
        if isinstance(reply, NoLeaderError):
            error = "has no leader to confirm the login, so it reports no clients and keys"
        return Answer(node, error=error, info=info)
