"""Fuzz targets for the frames of RAFT ON and RAFT BUSY."""

from __future__ import annotations

from raftkv.server.forwarding.forward_frames import ANONYMOUS
from raftkv.server.remote.remote_frames import (
    RemoteCommand,
    RemoteReply,
    decode_remote,
    encode_remote,
)
from raftkv.types import NodeId
from raftkv.types.peer_frames import PEER_COMMAND, PEER_LONG_COMMAND
from tests.support.fuzz.target import Target
from tests.support.repo import GOLDEN
from tests.support.server.harness import FrontEnds


def run_remote_commands(data: bytes) -> None:
    """An arbitrary frame must be dropped, or get at most one reply; it never reaches the store."""
    node = FrontEnds()["n1"]
    node.network.is_holding = True
    node.listener.received(NodeId("n2"), PEER_COMMAND, data)
    assert not node.replica.proposed
    node.replica.turn()
    assert "connection_failed" not in dict(node.observer.events)
    sent = [decode_remote(body) for _, kind, body in node.network.frames if kind == PEER_COMMAND]
    assert [type(message) for message in sent] in ([], [RemoteReply])


def remote_command_seeds() -> list[bytes]:
    lines = (b"CLIENT LIST", b"CLIENT KILL ID 1", b"RAFT TOP 5", b"RAFT SNAPSHOT", b"SET a 1")
    commands = [RemoteCommand(1, 3, ANONYMOUS, "h:1", b"n", False, one.split()) for one in lines]
    return [*map(encode_remote, commands), encode_remote(RemoteReply(1, b"+OK\r\n"))]


def run_long_commands(data: bytes) -> None:
    """An arbitrary report must be dropped or listed."""
    node = FrontEnds()["n1"]
    node.listener.received(NodeId("n2"), PEER_LONG_COMMAND, data)
    assert len(node.client().ask("RAFT BUSY")) <= 1


def long_command_seeds() -> list[bytes]:
    return [bytes.fromhex((GOLDEN / "peer-long-command-v6.txt").read_text().splitlines()[1])]


TARGETS = {
    "long-commands": Target(run_long_commands, long_command_seeds),
    "remote-commands": Target(run_remote_commands, remote_command_seeds),
}
