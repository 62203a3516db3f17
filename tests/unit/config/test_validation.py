"""Each rule refuses what breaks it, accepts its edge, and names the key."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.config.loader import MISSING, SETTINGS
from raftkv.config.schema import Address, Choice, FilePath, Name, Number, NumberPair
from raftkv.config.validation import check_relations, check_value, find_warnings
from raftkv.config.value_types import UserOverrides
from raftkv.types import Member, NodeId

NUMBER = Number(5, 10, "ms", "M.")
PAIR = NumberPair(5, 10, "ms", "M.")
CHOICE = Choice(("redirect", "proxy"), "M.")


@pytest.mark.parametrize(
    ("kind", "value", "problem"),
    [
        (NUMBER, 5, ""),
        (NUMBER, 10, ""),
        (NUMBER, 4, "4 is out of range"),
        (NUMBER, 11, "11 is out of range"),
        (NUMBER, True, "True is a boolean, not an integer"),
        (NUMBER, 7.0, "7.0 is a float, not an integer"),
        (NUMBER, "7", "'7' is a string, not an integer"),
        (PAIR, [5, 10], ""),
        (PAIR, (5, 10), ""),
        (PAIR, [5], "[5] is not a pair of numbers"),
        (PAIR, 5, "5 is not a pair of numbers"),
        (PAIR, [5, 11], "11 is out of range"),
        (PAIR, [10, 5], "[10, 5] is not in ascending order"),
        (PAIR, [5, 5], "[5, 5] is not in ascending order"),
        (CHOICE, "proxy", ""),
        (CHOICE, "redirct", "'redirct' is not a valid choice; did you mean redirect?"),
        (CHOICE, "zzz", "'zzz' is not a valid choice"),
        (CHOICE, 1, "1 is an integer, not a string"),
        (Address("M."), "localhost:7001", ""),
        (Address("M."), "localhost", "'localhost' has no port"),
        (Name("M."), "n1", ""),
        (Name("M."), "n 1", "'n 1' is not a valid name"),
        (Name("M."), "n" * 64, f"{'n' * 64!r} is not a valid name"),
        (FilePath("M."), "data", ""),
        (FilePath("M."), "", "is empty"),
        (FilePath("M.", may_be_empty=True), "", ""),
        (FilePath("M."), "a\0b", "contains a NUL byte"),
        (FilePath("M."), {}, "{} is a table, not a string"),
        (UserOverrides("M."), "", ""),
        (UserOverrides("M."), "a clients_max=1 buffer_bytes_max=2; b unlimited;", ""),
        (UserOverrides("M."), "a clients_max=1; a unlimited", "user 'a' is listed twice"),
        (
            UserOverrides("M."),
            "a clients_max=x",
            f"the value in 'clients_max=x' must be an integer from 0 to {1 << 50}",
        ),
    ],
)
def test_check_value_reports_a_wrong_type_or_range(kind: Any, value: object, problem: str) -> None:
    assert check_value(kind, value) == problem


def test_a_long_value_is_shortened_in_the_problem() -> None:
    assert len(check_value(NUMBER, "x" * 1000)) < 150


def members(*triples: tuple[str, str, str]) -> tuple[Member, ...]:
    return tuple(
        Member(id=NodeId(name), client=client, peer=peer) for name, client, peer in triples
    )


THREE = members(
    ("n1", "127.0.0.1:7001", "127.0.0.1:7101"),
    ("n2", "127.0.0.1:7002", "127.0.0.1:7102"),
    ("n3", "127.0.0.1:7003", "127.0.0.1:7103"),
)


def valid_values(**changes: object) -> dict[str, Any]:
    values: dict[str, Any] = {
        key: setting.default for key, setting in SETTINGS.items() if setting.default is not MISSING
    }
    values |= {
        "node.id": "n1",
        "node.data_dir": "data/n1",
        "listen.client": "127.0.0.1:7001",
        "listen.peer": "127.0.0.1:7101",
        "listen.admin": "127.0.0.1:7201",
        "members": THREE,
    }
    return values | {key.replace("__", "."): value for key, value in changes.items()}


def test_defaults_with_three_local_members_are_in_order() -> None:
    assert check_relations(valid_values()) == []
    assert list(find_warnings(valid_values(), given=())) == []


# Each row: what is changed, the key that the only problem names, and a change beside it
# that is just allowed.
BROKEN_RELATIONS = [
    ({"timing__heartbeat_ms": 101}, "timing.election_timeout_ms", {"timing__heartbeat_ms": 100}),
    (
        {"timing__election_timeout_ms": (300, 349)},
        "timing.election_timeout_ms",
        {"timing__election_timeout_ms": (300, 350)},
    ),
    ({"timing__leader_wait_ms": 4000}, "timing.leader_wait_ms", {"timing__leader_wait_ms": 3999}),
    ({"listen__peer": "127.0.0.1:7001"}, "listen.peer", {"listen__peer": "127.0.0.1:7009"}),
    ({"listen__admin": "127.0.0.1:7001"}, "listen.admin", {"listen__admin": "127.0.0.1:7009"}),
    ({"node__id": "n4"}, "node.id", {"node__id": "n2"}),
    (
        {"members": (*THREE, *members(("n1", "127.0.0.1:7004", "127.0.0.1:7104")))},
        "members[3].id",
        {"members": (*THREE, *members(("n4", "127.0.0.1:7004", "127.0.0.1:7104")))},
    ),
    (
        {"members": (*THREE, *members(("n4", "127.0.0.1:7003", "127.0.0.1:7104")))},
        "members[3].client",
        {"members": THREE},
    ),
    (
        {"members": (*THREE, *members(("n4", "127.0.0.1:7004", "127.0.0.1:7001")))},
        "members[3].peer",
        {"members": THREE},
    ),
    (
        {"listen__peer": "0.0.0.0:7101"},
        "security.peer_secret_file",
        {"listen__peer": "0.0.0.0:7101", "security__peer_secret_file": "s"},
    ),
    (
        {"members": (*THREE, *members(("n4", "10.0.0.4:7004", "10.0.0.4:7104")))},
        "security.peer_secret_file",
        {"listen__client": "0.0.0.0:7001"},
    ),
    (
        {"security__password_file": "p"},
        "security.peer_secret_file",
        {"security__password_file": "p", "security__peer_secret_file": "s"},
    ),
]


@pytest.mark.parametrize(("change", "key", "allowed"), BROKEN_RELATIONS)
def test_a_broken_relation_names_its_key(change: dict[str, Any], key: str, allowed: dict[str, Any]):
    problems = check_relations(valid_values(**change))
    assert [problem.partition(":")[0] for problem in problems] == [key]
    assert check_relations(valid_values(**allowed)) == []


def test_a_relation_shows_all_its_values() -> None:
    (problem,) = check_relations(valid_values(timing__leader_wait_ms=4500))
    assert problem == (
        "timing.leader_wait_ms: 4500 must be below timing.request_timeout_ms, which includes this "
        "wait (timing.request_timeout_ms = 4000)"
    )


def test_a_node_needs_a_port_for_clients_of_one_kind_or_the_other() -> None:
    (problem,) = check_relations(valid_values(listen__client=""))
    assert problem.startswith("listen.client: is missing")
    files = {"tls__cert_file": "a", "tls__key_file": "b"}
    encrypted = valid_values(listen__client="", listen__client_tls="127.0.0.1:7001", **files)
    assert check_relations(encrypted) == []
    assert list(find_warnings(encrypted, given=())) == []


def test_tls_needs_certificates() -> None:
    problems = check_relations(
        valid_values(listen__client_tls="127.0.0.1:1", tls__client_certificates="required")
    )
    assert sorted(problem.partition(":")[0] for problem in problems) == [
        "security.peer_secret_file", "tls.ca_file", "tls.cert_file", "tls.key_file",
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("change", "missing"),
    [
        ({"tls__peers": "required"}, ["tls.ca_file", "tls.cert_file", "tls.key_file"]),
        ({"tls__admin": "required"}, ["tls.cert_file", "tls.key_file"]),
    ],
)
def test_each_kind_of_tls_says_what_it_needs(change: dict[str, Any], missing: list[str]) -> None:
    problems = check_relations(valid_values(**change))
    assert sorted(problem.partition(":")[0] for problem in problems) == missing
    assert all(next(iter(change)).replace("__", ".") in problem for problem in problems)


def test_a_relation_with_an_unknown_side_is_not_judged() -> None:
    values = valid_values(timing__leader_wait_ms=4500)
    del values["timing.request_timeout_ms"]
    assert check_relations(values) == []


def test_no_secret_problem_while_the_secret_setting_itself_is_refused() -> None:
    values = valid_values(listen__peer="0.0.0.0:7101")
    del values["security.peer_secret_file"]
    assert check_relations(values) == []


@pytest.mark.parametrize(
    ("change", "given", "key"),
    [
        ({"members": THREE[:2]}, (), "members"),
        ({"durability__sync": "never"}, (), "durability.sync"),
        ({}, ("durability.sync_interval_ms",), "durability.sync_interval_ms"),
        ({"tls__peers": "optional"}, (), "tls.peers"),
        (
            {"members": members(("n1", "10.0.0.1:7001", "127.0.0.1:7101"))},
            (),
            "listen.client",
        ),
        (
            {"members": members(("n1", "127.0.0.1:7001", "10.0.0.1:7101"))},
            (),
            "listen.peer",
        ),
    ],
)
def test_a_doubtful_setting_warns(change: dict[str, Any], given: tuple[str, ...], key: str) -> None:
    warnings = list(find_warnings(valid_values(**change), given))
    assert [warning.partition(":")[0] for warning in warnings] == [key]
