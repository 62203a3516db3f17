"""A command that skips the dry run costs little, however large the value that it meets."""

import cProfile
import tracemalloc
import zlib
from itertools import chain

import pytest

from raftkv.errors import CommandError
from raftkv.kv.apply import small_commands
from raftkv.kv.apply.dispatch import OPERATIONS
from raftkv.kv.apply.small_commands import LINEAR, SMALL, UNKNOWN, are_light, cost_of
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import ErrorReply, Opcode
from raftkv.kv.commands.operation import NO_KEYS
from tests.support.kv.commands import command, multi
from tests.support.kv.driver import apply, store_at, words
from tests.support.sweep.large_states import LONG, MANY, RESET, STATES, requests_for

# They return a string in pieces as one copy, which all results share.
JOINING = {Opcode.GET, Opcode.MGET, Opcode.GETEX}


def parsed(*lines):
    return [command(*words(line)) for line in lines]


def store_with(requests):
    store = store_at(cluster_version.NEWEST)
    assert ErrorReply not in map(type, apply(store, [command(*one) for one in requests]))
    return store


def listed_for(state):
    for request in chain.from_iterable(requests_for(state).values()):
        try:
            one = command(*request)
        except KeyError, CommandError:
            continue
        if len(one) < 100 and cost_of([one]) != UNKNOWN:
            yield one
    yield from (
        (int(opcode), b"k:1")
        for opcode in (Opcode.KV_GET, Opcode.REVISIONS, Opcode.WATCH_TOKENS, Opcode.LEASED)
    )


def calls_and_bytes(store, one):
    tracemalloc.start()
    try:
        with cProfile.Profile() as profile:
            apply(store, [one])
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    return sum(entry.callcount for entry in profile.getstats()), peak


@pytest.mark.slow
@pytest.mark.parametrize("name", STATES)
def test_listed_commands_are_cheap_on_huge_values(name):
    store, costly = store_with(STATES[name].requests()), []
    for one in listed_for(STATES[name]):
        apply(store, [command(*request) for request in RESET])
        if not are_light([one] * 100, [], store.held):
            continue
        before = store.dataset.used
        calls, peak = calls_and_bytes(store, one)
        removed = max(0, before - store.dataset.used)
        joined = 5 * LONG * (one[0] in JOINING and name == "string in pieces")
        if calls > MANY // 4 + removed // 8 or peak > LONG // 8 + 4 * removed + joined:
            costly.append((Opcode(one[0]).name, one[1:], calls, peak))
    assert not costly


def test_incr_rejects_a_long_string_without_joining_it():
    store = store_with([("SETRANGE", "k", LONG, "1")])
    assert calls_and_bytes(store, command("INCR", "k"))[1] < LONG // 8


@pytest.mark.slow
def test_every_listed_command_on_a_key_meets_a_huge_value():
    listed = {*small_commands.SMALL_OPCODES, *small_commands.LIMIT_POSITIONS}
    states = {state.kind: state for state in STATES.values() if state.kind != "keys"}
    met = {one[0] for state in states.values() for one in listed_for(state)}
    on_keys = {one for one in listed if OPERATIONS[one].keys != NO_KEYS}
    # Only the leader proposes these.
    assert {Opcode(one).name for one in on_keys - met} == {"EVICT", "FT_DELETE"}


@pytest.mark.parametrize(
    ("lines", "cost"),
    [
        (["INCR k", "EXPIRE k 9", "LPUSH l a", "LPOP l 256"], SMALL),
        (["HSET h f v", "LREM l 1 a"], LINEAR),
        (["LPOP l 257"], UNKNOWN),
        (["SET k v", "BITCOUNT k"], UNKNOWN),
        (["XREADGROUP GROUP g c STREAMS s >"], UNKNOWN),
    ],
)
def test_wrapper_costs_as_much_as_its_most_expensive_command(lines, cost):
    commands = parsed(*lines)
    once = (int(Opcode.ONCE), 1, 1, 1, *multi(*commands))
    assert cost_of(commands) == cost_of([multi(*commands)]) == cost_of([once]) == cost


def test_long_commands_and_transactions_are_tried():
    assert cost_of([command("DEL", *range(small_commands.OPERANDS_MAX))]) == UNKNOWN
    assert cost_of([multi(*parsed("GET k") * (small_commands.COMMANDS_MAX + 1))]) == UNKNOWN


@pytest.mark.parametrize(
    "earlier",
    ["RENAME big l", "COPY big l", "SETBIT l 200000000 1", "RPUSH l" + " a" * 3000],
    ids=lambda line: line.split()[0],
)
def test_a_value_may_have_grown_by_the_time_that_it_is_visited(earlier):
    store, visits = store_with([("RPUSH", "big", *range(3000))]), parsed("LREM l 0 x") * 50
    assert are_light(visits, parsed("SET k v"), store.held)
    assert not are_light(visits, parsed(earlier), store.held)


def restoring(*request):
    store = store_with([request])
    (payload,) = apply(store, [command("DUMP", request[1])])
    return command("RESTORE", "l", 0, payload, "REPLACE")


def test_only_a_short_restore_skips_the_dry_run():
    assert cost_of([restoring("HSET", "h", "f", "v")]) == SMALL
    assert cost_of([restoring("XADD", "s", "1-1", "f", "v")]) == UNKNOWN
    assert cost_of([restoring("RPUSH", "l", *range(10_000))]) == UNKNOWN


@pytest.mark.parametrize("wrap", [lambda one: one, multi], ids=["bare", "MULTI"])
def test_a_restored_value_may_be_visited(wrap):
    earlier = wrap(restoring("RPUSH", "l", *[b"a"] * 3000))
    assert cost_of([earlier]) == SMALL
    assert not are_light(parsed("LREM l 0 x") * 50, [earlier], store_with([]).held)


def test_a_trim_that_may_be_rolled_back_counts_its_whole_value():
    store, trims = store_with([("RPUSH", "l", *range(3000))]), parsed("LTRIM l 0 0") * 50
    assert (cost_of(trims), cost_of([multi(*trims)])) == (SMALL, LINEAR)
    assert not are_light([multi(*trims)], [], store.held)


def colliding(count):
    return [b"%d%b" % (n, zlib.crc32(b"%d" % n).to_bytes(4, "little")) for n in range(count)]


@pytest.mark.parametrize(
    "members", [colliding(300), [bytes(3_000_000)]], ids=["equal hashes", "long"]
)
@pytest.mark.parametrize("form", ["SADD", "HSET", "ZADD"])
def test_writes_to_maps_are_tried_once_one_is_irregular(form, members):
    elements = [{"SADD": (one,), "HSET": (one, 1), "ZADD": (1, one)}[form] for one in members]
    assert cost_of(parsed("SREM s m")) == SMALL
    store_with([(form, "k", *chain(*elements))])
    assert (cost_of(parsed("SREM s m")), cost_of(parsed("SET k v"))) == (UNKNOWN, SMALL)


@pytest.mark.slow
def test_a_transaction_keeps_few_copies_of_an_overfull_leaf():
    members = colliding(20_500)
    store = store_with([("SADD", "s", *members[500:])])
    transaction = multi(*(command("SADD", "s", one) for one in members[:500]))
    assert calls_and_bytes(store, transaction)[1] < 50_000_000


def test_a_read_of_a_group_weighs_the_entries_that_it_can_deliver():
    adds = [("XADD", "s", "*", "f", bytes(4000))] * 300
    store = store_with([("XGROUP", "CREATE", "s", "g", "$", "MKSTREAM"), *adds])
    reads, in_flight = (
        parsed("XREADGROUP GROUP g c COUNT 5 STREAMS s >") * 100,
        parsed("XADD s * f v"),
    )
    assert are_light(reads, in_flight * 1000, store.held)
    assert not are_light(reads, parsed("XADD s *" + " f v" * 1000), store.held)
    apply(store, [command("XADD", "s", "*", "f", bytes(200_000))])
    assert not are_light(reads, [], store.held)
