"""A reply of very many elements reaches the transport in few buffers."""

from __future__ import annotations

from tests.support.server.harness import Node


def test_the_elements_of_a_long_reply_are_joined(monkeypatch):
    client, buffers = Node().client(), []
    client.ask("SADD s member")
    writelines = client.transport.writelines
    monkeypatch.setattr(
        client.transport, "writelines", lambda parts: buffers.extend(parts) or writelines(parts)
    )
    assert client.ask("SRANDMEMBER s -20000") == [b"member"] * 20_000
    assert 0 < len(buffers) < 100
