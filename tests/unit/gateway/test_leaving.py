"""What a restarting gateway waits for before it hands a client over."""

import pytest

from raftkv.gateway.resume.client import ResumedClient
from tests.support.gateway_nodes import resumer_without_nodes
from tests.support.server.harness import FakeTransport

pytestmark = pytest.mark.pure


def leaving_client(unsent_bytes):
    client = ResumedClient(resumer_without_nodes())
    transport = FakeTransport()
    transport.buffered = unsent_bytes
    client._socket.attach(transport, 1 << 20)
    client.leave()
    return client, transport


def test_a_subscriber_with_unsent_messages_is_not_waited_for():
    client, _ = leaving_client(500_000)
    client._conversation.subscriptions[b"news"] = None
    assert client.has_left(10)


def test_a_client_that_has_stopped_reading_is_waited_for_only_briefly():
    client, _ = leaving_client(500_000)
    assert [client.has_left(10) for _ in range(5)] == [False] * 3 + [True] * 2


def test_a_client_that_is_reading_gets_its_replies_first_because_no_process_may_follow():
    client, transport = leaving_client(500_000)
    while transport.buffered:
        assert not client.has_left(10)
        transport.buffered -= 10_000
    assert client.has_left(10)
