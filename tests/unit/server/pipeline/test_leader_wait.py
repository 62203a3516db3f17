"""The deadline of requests that have waited for a leader ends none of them a second time."""

from __future__ import annotations

from tests.support.server.harness import Node, pipeline


def outlast_the_timeout(node: Node) -> None:
    for _ in range(6):
        node.replica.turn()
    node.wait(node.config.timing.request_timeout_ms)
    node.replica.turn()


def test_pipelined_acl_changes_are_audited_once():
    node = Node(leader=None)
    client = node.client()
    client.send(pipeline("SET k v", "ACL SETUSER one on", "ACL SETUSER two on"))
    node.replica.lead("n1")
    outlast_the_timeout(node)
    results = [fields["result"] for name, fields in node.observer.events if name == "audit"]
    assert results == ["OK", "OK"]
    assert client.connection.pipeline.replies.reads_pending == 0
