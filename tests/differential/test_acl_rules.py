"""Every category and every rule on a subcommand permits the same commands as in Redis 7.4."""

from __future__ import annotations

import pytest

from raftkv.kv.acl.command_sets import CATEGORIES, NAMES
from raftkv.kv.catalog.syntax import shape_of
from raftkv.kv.catalog.table import ROWS
from tests.support.cluster.wire import encode
from tests.support.differential.redis_process import running_redis
from tests.support.programs import require_redis_7_4
from tests.support.server.harness import Node

pytestmark = pytest.mark.slow

SHARED_CATEGORIES = [one for one in CATEGORIES if one not in ("json", "search", "kv", "raft")]


@pytest.fixture(scope="module")
def newer():
    with running_redis(require_redis_7_4()) as redis:
        yield redis


@pytest.fixture(scope="module")
def requests(newer):
    """A request of the right length for each command that both servers have."""
    theirs = {name.decode() for name in newer.call(b"COMMAND", b"LIST")}
    found = {}
    for row in ROWS:
        if row.name.lower() in theirs and not row.is_container:
            words = row.name.encode().split(b"|")
            found[row.name.lower()] = words + [b"1"] * (abs(shape_of(row).arity) - len(words))
    return found


def check_rules(newer, rules: str, requests) -> None:
    client = Node().client()
    user = [b"ACL", b"SETUSER", b"u", b"reset", b"~*", b"&*", *rules.encode().split()]
    assert client.ask(encode(*user)) == b"OK"
    ok = newer.call(*user)
    asked = {name: [b"ACL", b"DRYRUN", b"u", *words] for name, words in requests.items()}
    ours = {name for name, words in asked.items() if client.ask(encode(*words)) == b"OK"}
    theirs = {name for name, words in asked.items() if newer.call(*words) == ok}
    if client.ask("ACL DRYRUN u FT.SEARCH i *") == b"OK" and "module" not in rules:
        theirs |= {"module|list"} & asked.keys()
    assert ours == theirs, rules


@pytest.mark.parametrize("category", SHARED_CATEGORIES)
def test_a_category_has_the_same_commands(newer, requests, category):
    theirs = {name.decode() for name in newer.call(b"ACL", b"CAT", category.encode())}
    ours = {name.decode() for name in Node().client().ask(f"ACL CAT {category}")}
    assert ours & requests.keys() == theirs & requests.keys()
    for rules in (f"+@{category}", f"+@all -@{category}"):
        check_rules(newer, rules, requests)


def test_a_rule_on_a_subcommand_covers_the_same_commands(newer, requests):
    for name in sorted(one for one in NAMES if "|" in one and one in requests):
        container = name.partition("|")[0]
        family = {one: words for one, words in requests.items() if one.split("|")[0] == container}
        for rules in (f"+{name}", f"+{container} -{name}", f"+@all -{container} +{name}"):
            check_rules(newer, rules, family)
