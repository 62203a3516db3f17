"""What a command handler can reach through its context."""

from __future__ import annotations

from raftkv.server.commands.context import CommandContext
from raftkv.server.net.connection import ClientConnection
from raftkv.server.service import Service
from tests.support.server.harness import Node


def received_contexts(node: Node) -> list[CommandContext]:
    """Replace the handler of ECHO by one that records its context."""
    contexts: list[CommandContext] = []
    spec = node.service.context.table.find([b"echo"])
    assert spec is not None
    spec.handle = lambda context, _args: contexts.append(context)
    return contexts


def test_a_handler_gets_its_caller_and_the_shared_node_context() -> None:
    node = Node()
    contexts = received_contexts(node)
    clients = [node.client(), node.client()]
    for client in clients:
        client.ask("ECHO x")
    assert [one.client.id for one in contexts] == [one.ask("CLIENT ID") for one in clients]
    assert contexts[0].node is contexts[1].node


def test_the_context_exposes_no_connection_pipeline_or_service() -> None:
    node = Node()
    contexts = received_contexts(node)
    client = node.client_after("ECHO x")
    (context,) = contexts
    hidden = (ClientConnection, Service, type(client.connection.pipeline))
    for part in (context, context.client, context.node, context.node.clients):
        public = [getattr(part, name) for name in dir(part) if not name.startswith("_")]
        assert not [value for value in public if isinstance(value, hidden)]
