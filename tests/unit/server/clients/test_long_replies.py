"""A reply of very many elements reaches the transport in few buffers."""

from __future__ import annotations

from tests.support.server.harness import Node


def test_the_elements_of_a_long_reply_are_joined(monkeypatch):
    client, buffers = Node().client(), []
    client.ask("SADD s " + "m" * 40)
    writelines = client.transport.writelines
    monkeypatch.setattr(
        client.transport, "writelines", lambda parts: buffers.extend(parts) or writelines(parts)
    )
    assert client.ask("SRANDMEMBER s -8000") == [b"m" * 40] * 8000
    assert 0 < len(buffers) < 100
