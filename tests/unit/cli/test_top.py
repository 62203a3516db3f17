"""`raftkv top`: the sums over all nodes, and their layout."""

from __future__ import annotations

import pytest
from rich.cells import cell_len

from raftkv.cli.top.figures import Answer, figures_of, sample_of
from raftkv.cli.top.layout import lines_of
from raftkv.errors import ProtocolError
from raftkv.types import DatabaseStatus
from tests.support.cluster.wire import encode
from tests.support.server.harness import Node
from tests.support.server.requests import settle


def answer(name, span_ms, *keys, protocol=2, gateway=""):
    """Return what a node reports after the client `web` has read these keys."""
    node = Node(name)
    viewer, client = node.client(), node.client("10.0.0.7")
    client.connection.settings.gateway = gateway
    viewer.ask(f"HELLO {protocol}")
    client.ask("CLIENT SETNAME web")
    viewer.ask("RAFT TOP")
    client.send(b"".join(encode("GET", key) for key in keys))
    settle(node)
    node.wait(span_ms)
    return Answer(name, sample_of(viewer.ask("RAFT TOP 100")))


def texts(figures, *, count=100, by_connection=False, **size):
    lines = lines_of(figures, count=count, by_connection=by_connection, **size)
    return [line.text for line in lines]


def test_the_rates_of_nodes_with_different_spans_are_added_up():
    figures = figures_of(
        [answer("n1", 1000, "a", "b", "b", "b"), answer("n2", 2000, *"aaaaaa", protocol=3)]
    )
    assert [(row.node, row.role, row.commands) for row in figures.nodes] == [
        ("n1", "leader", 4), ("n2", "follower", 3)
    ]  # fmt: skip
    web = figures.clients[0]
    assert (web.name, web.commands, web.connections, web.nodes) == (b"web", 7, 2, ["n1", "n2"])
    assert [(row.node, row.id) for row in figures.connections[:2]] == [("n1", 2), ("n2", 2)]
    assert [(row.key, row.reads) for row in figures.keys] == [(b"a", 4), (b"b", 3)]
    assert texts(figures, count=1)[-2:] == [
        "cmds/s  reads/s  writes/s  db  key",
        "     4        4         0   0  a",
    ]


@pytest.mark.parametrize("by_connection", [False, True])
def test_the_same_address_behind_two_gateways_is_two_clients(by_connection):
    def rows(*gateways):
        figures = figures_of([answer("n1", 1000, "a", gateway=one) for one in gateways])
        return texts(figures, by_connection=by_connection)

    assert [row.split()[-1] for row in rows("a:1", "b:1") if "web" in row] == ["a:1", "b:1"]
    assert not any("gateway" in row for row in rows(""))


def test_the_leaders_databases_are_listed_by_size_as_far_as_there_is_room():
    leader, follower = answer("n1", 1000, "a"), answer("n2", 1000, "a")
    follower.sample.databases = [DatabaseStatus(db=9, used_bytes=1)]
    leader.sample.databases = [
        DatabaseStatus(db=0, used_bytes=300),
        DatabaseStatus(db=12, used_bytes=3 << 20, bytes_max=4 << 20),
    ]
    figures = figures_of([follower, leader])
    table = [
        "db   memory    limit  used",
        "12  3.0 MiB  4.0 MiB  75 %",
        " 0    300 B        -     -",
    ]
    assert texts(figures)[4:8] == [*table, ""]
    assert texts(figures, height=16)[4:7] == [*table[:2], ""]
    assert table[0] not in texts(figures, height=15)


def test_keys_without_a_whole_name_are_not_added_up():
    first, second = (answer(name, 1000, "x" * 300, "secret") for name in ("n1", "n2"))
    for one in (first, second):
        one.sample.keys[1].key, one.sample.keys[1].key_bytes = None, 0
    lines = texts(figures_of([first, second]))
    assert [line[-15:].strip() for line in lines[-4:]] == ["... (300 bytes)", "0   0  (hidden)"] * 2


def test_nodes_that_are_down_or_give_no_sample_are_named_with_the_reason():
    info = {"raft_role": "follower", "instantaneous_ops_per_sec": "1200", "connected_clients": "x"}
    answers = [
        answer("n1", 0),
        Answer("n2", error="has no leader", info=info),
        Answer("n3", error="refused\x1b[2J"),
    ]
    assert texts(figures_of(answers)) == [
        "node  role      cmds/s  in/s  out/s  conns",
        "n1    leader         -     -      -      2",
        "n2    follower   1,200   0 B    0 B      0",
        "n3    down           -     -      -      -",
        "n2: has no leader",
        "n3: refused\\x1b[2J",
        "",
        "measuring...",
    ]


def test_names_cannot_control_the_terminal():
    keys = (b"\x1b]0;x\x07\r\n", b"\xff\x9b", "\u202e\u009b".encode(), b"", b"(hidden)")
    shown = answer("n1", 1000, *keys)
    shown.sample.sources[0].user = shown.sample.clients[0].user = b"\x1b[31m"
    for by_connection in (False, True):
        lines = texts(figures_of([shown]), by_connection=by_connection)
        assert all(line.isprintable() for line in lines)
    assert [line.split()[-1] for line in lines[-5:]] == [
        r'"\x1b]0;x\a\r\n"', r'"\xff\x9b"', r'"\xe2\x80\xae\xc2\x9b"', '""', '"(hidden)"'
    ]  # fmt: skip


@pytest.mark.parametrize("by_connection", [False, True])
def test_every_table_fits_a_small_terminal_and_keeps_its_rates(by_connection):
    keys = ["日本語" * 20, *(f"{'long:' * 20}{number}" for number in range(12))]
    figures = figures_of([answer("n1", 1000, *keys), Answer("n2", error="far away " * 3)])
    for width in (24, 31, 40, 60, 80):
        lines = texts(figures, by_connection=by_connection, width=width, height=16)
        assert len(lines) == 16
        assert max(map(cell_len, lines)) <= width
        assert sum("cmds/s" in line for line in lines) == 3
        assert len(set(lines[-3:])) == 3


@pytest.mark.parametrize("reply", [b"OK", [b"span_ms"], {b"span_ms": 1}, {b"clients": [1]}])
def test_a_reply_of_another_form_is_a_protocol_error(reply):
    with pytest.raises(ProtocolError):
        sample_of(reply)
