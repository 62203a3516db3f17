"""Common requests and checks on the nodes of `tests.support.server.harness`."""

from __future__ import annotations

from typing import Any

from tests.support.server.harness import Client, Node


def audit_lines(node: Node) -> list[tuple[Any, ...]]:
    """Return the audit lines logged since the last call."""
    found = [fields for name, fields in node.observer.events if name == "audit"]
    node.observer.events.clear()
    return [(one["user"], one["action"], one["result"]) for one in found]


def logged_in(node: Node, name: str = "ann", password: str = "pw") -> Client:
    client = node.client()
    assert client.ask(f"AUTH {name} {password}") == b"OK"
    return client


def wait(node: Node, line: str) -> Client:
    """Return a client that waits in a blocking pop."""
    client = node.client()
    client.send(line)
    settle(node)
    assert client.replies() == []
    assert client.connection.pipeline.backlog.blocked is not None
    return client


def settle(*nodes: Node) -> None:
    for _ in range(4):
        for node in nodes:
            node.replica.turn()


def ask(node: Node, *lines: str) -> list[Any]:
    return node.client().ask_all(*lines)


def ask_slowly(client: Client, data: bytes | str, taken_ms: int) -> Any:
    """Send requests whose replies are delayed."""
    client.send(data)
    client.node.clock.advance(taken_ms)
    client.node.replica.turn()
    return client.replies()


def as_map(reply: list[Any]) -> dict[str, Any]:
    """Convert a map in RESP2, a flat array, and decode its keys."""
    return {name.decode(): value for name, value in zip(reply[::2], reply[1::2], strict=True)}
