"""What a comparison with Redis cannot show of MSETEX: revisions, leases and past deadlines."""

import pytest

from tests.support.server.harness import Node


@pytest.fixture
def ask():
    return Node().client().ask


def test_all_keys_share_one_revision(ask):
    assert ask("MSETEX 3 a 1 b 2 a 3 EX 9") == 1
    assert ask("KV REVISIONS a b") == [1, 1]
    assert (ask("MGET a b"), ask("TTL a"), ask("TTL b")) == ([b"3", b"2"], 9, 9)


@pytest.mark.parametrize("option", ["NX", "XX", "NX PXAT 1", "EX 9223372036854775"])
def test_a_refused_request_sets_no_key(option, ask):
    ask("SET b old")
    assert ask(f"MSETEX 2 a 1 b 2 {option}") != 1
    assert ask("MGET a b") == [None, b"old"]


def test_a_past_deadline_deletes_the_keys_in_one_revision(ask):
    ask("MSET a 0 b 0")
    assert [ask("MSETEX 4 a 1 b 2 a 3 c 4 PXAT 1") for _ in range(2)] == [1, 1]
    assert ask("DBSIZE") == 0
    ask("SET next 1")
    assert ask("KV REVISIONS next") == [3]


@pytest.mark.parametrize(("option", "left"), [("", b"1"), ("EX 99", b"1"), ("KEEPTTL", None)])
def test_only_keepttl_keeps_a_lease(option, left, ask):
    ask("KV LEASE GRANT 60000 ID 7")
    ask("KV SET a 0 LEASE 7")
    ask(f"MSETEX 2 a 1 b 2 {option}")
    ask("KV LEASE REVOKE 7")
    assert ask("MGET a b") == [left, b"2"]


def test_keepttl_ignores_the_deadlines_of_hash_fields(ask):
    assert ask("HSETEX h EX 5 FIELDS 1 f v") == ask("MSETEX 1 h 1 KEEPTTL") == 1
    assert ask("TTL h") == -1
