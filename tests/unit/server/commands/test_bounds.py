"""A command that only the node answers keeps to the limits, and its client gets a reply."""

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.guard import GUARD, STOPPED, Meter
from raftkv.server.commands.registry import HANDLERS
from tests.support.cluster.wire import encode
from tests.support.server.harness import Node

MIB = 1024 * 1024
MEMORY, OUTPUT = "limits.command_memory_bytes_max", "limits.output_buffer_bytes_max"
NAMES = [b"%d" % number for number in range(5000)]


def client_of(**limits):
    return Node(limits=Limits(**limits)).client()


def reply_to(client, *words):
    """Return the one reply to a request, which may come in slices; the client stays connected."""
    client.send(encode(*words))
    for _ in range(1000):
        if client.connection.pipeline.is_idle:
            break
        client.node.wait(1)
        client.node.service.turn_ended()
    (reply,) = client.replies()
    assert not client.transport.closed
    return reply


def test_every_local_command_refuses_more_arguments_than_fit_into_its_memory():
    client = client_of(command_memory_bytes_max=4 * MIB)
    table = client.node.service.context.table
    for name in HANDLERS:
        words = [*name.split("|"), *NAMES]
        spec = table.find([word.encode() for word in name.split("|")])
        if spec.high >= len(words):
            assert MEMORY in reply_to(client, *words), name
    assert not client.connection.settings.is_subscribed


def test_a_long_argument_counts_too():
    client = client_of(command_memory_bytes_max=4 * MIB)
    assert MEMORY in reply_to(client, "ACL", "CAT", bytes(2 * MIB))
    assert reply_to(client, "ECHO", bytes(MIB // 2)) == bytes(MIB // 2)


def test_a_select_that_is_too_large_still_closes_the_connection():
    client = client_of(command_memory_bytes_max=4 * MIB)
    client.send(encode("SELECT", b"1" * 2 * MIB) + encode("SET", "k", "v"))
    client.node.service.turn_ended()
    assert len(client.replies()) == 1
    assert client.transport.closed


def test_the_limit_holds_in_a_transaction_and_in_a_script():
    client = client_of(command_memory_bytes_max=4 * MIB)
    assert [reply_to(client, "MULTI"), reply_to(client, "INFO", *NAMES)] == [b"OK", b"QUEUED"]
    assert MEMORY in reply_to(client, "EXEC")[0]
    script = "return redis.pcall('INFO', unpack(ARGV))"
    assert MEMORY in client.ask(encode("EVAL_RO", script, 0, *NAMES))


def test_a_node_that_is_short_of_memory_lowers_the_limit(client, monkeypatch):
    meter = Meter()
    monkeypatch.setattr(GUARD, "meter", meter)
    assert len(reply_to(client, "PUBSUB", "NUMSUB", *NAMES)) == 2 * len(NAMES)
    monkeypatch.setattr(meter, "allowed_bytes", lambda _: 4 * MIB, raising=False)
    assert MEMORY in reply_to(client, "PUBSUB", "NUMSUB", *NAMES)


@pytest.mark.parametrize("line", ["COMMAND GETKEYSANDFLAGS DEL k", "SLOWLOG GET -1"])
def test_a_command_whose_work_is_not_in_its_size_can_be_stopped(client, monkeypatch, line):
    monkeypatch.setattr(GUARD, "verdict", STOPPED)
    assert client.ask(line) == STOPPED


@pytest.mark.parametrize(
    "words",
    [
        ("COMMAND", "GETKEYSANDFLAGS", "DEL", *NAMES[:1000] * 3),
        ("COMMAND", "INFO", *["client"] * 100),
        ("PUBSUB", "NUMSUB", *[b"c" * 1000] * 100),
        ("UNSUBSCRIBE", *NAMES),
        ("SUBSCRIBE", *NAMES),
        ("CLIENT", "LIST", "ID", *[1] * 400),
        ("CLIENT", "LIST", "ID", *[1] * 1000),
    ],
    ids=lambda words: f"{words[0]} {len(words)}",
)
def test_a_reply_above_the_output_limit_is_sent_in_pieces_or_refused(words):
    reply = reply_to(client_of(output_buffer_bytes_max=64 * 1024), *words)
    assert OUTPUT in reply if type(reply) is str else len(reply) in (100, 3000)


def test_a_long_list_comes_whole_and_in_order(client):
    client.send(encode("COMMAND", "GETKEYS", "DEL", *NAMES * 2) + encode("PING"))
    for _ in range(20):
        client.node.service.turn_ended()
    assert client.replies() == [NAMES * 2, b"PONG"]


def test_long_names_of_one_user_do_not_take_the_list_of_clients_from_others():
    operator = client_of(output_buffer_bytes_max=64 * 1024)
    other = operator.node.client()
    for words in ("SETNAME",), ("SETINFO", "LIB-NAME"), ("SETINFO", "LIB-VER"):
        assert reply_to(other, "CLIENT", *words, "n" * 100_000) == b"OK"
    assert len(reply_to(operator, "CLIENT", "LIST").splitlines()) == 2
