"""No client can tell a store with an offset of wall time from one without.

The examples of every command run on both at the same wall time, so a new command that takes or
returns an absolute time fails here until it translates that time.
"""

import pytest

from raftkv.kv.algorithms.numbers import INT64_MAX
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.commands.hash_expire import DEADLINE_MAX_MS
from tests.support.differential.store_under_test import StoreUnderTest
from tests.support.kv.driver import apply, apply_scripts, check_invariants, reload
from tests.support.server.command_table import PARSED, fixtures_for, request_for

NOW_MS = 1_800_000_000_000
HOUR_MS = 3_600_000
OFFSETS_MS = (-100 * HOUR_MS - 1, 100 * HOUR_MS + 1)
BOTH_WAYS = pytest.mark.parametrize("offset_ms", OFFSETS_MS)
CALL = b"return redis.pcall(unpack(ARGV))"
# Log time seeds their choice.
RANDOM_READS = ("hrandfield", "srandmember", "zrandmember")

# Further values for the absolute and relative times of the examples.
_AROUND_MS = (NOW_MS - 5000, NOW_MS, NOW_MS + 5000, DEADLINE_MAX_MS, DEADLINE_MAX_MS + 1, INT64_MAX)
_LONGEST_MS = (DEADLINE_MAX_MS - NOW_MS, INT64_MAX - NOW_MS)
OTHER_TIMES = {
    b"9000000000000": _AROUND_MS,
    b"9000000000": tuple(one // 1000 for one in _AROUND_MS),
    b"9000000": tuple(one + more for one in _LONGEST_MS for more in (0, 1)),
}
# Each shows times of a key, and fails alike for the other types.
PROBES = (
    "DUMP {}", "PTTL {}", "PEXPIRETIME {}", "HPTTL {} FIELDS 2 m n", "HPEXPIRETIME {} FIELDS 2 m n",
    "XINFO STREAM {} FULL", "XINFO CONSUMERS {} m", "XPENDING {} m - + 9",
)  # fmt: skip


class Stepped(StoreUnderTest):
    """A store that is asked in wall time."""

    def __init__(self, offset_ms):
        super().__init__()
        self.wall_ms = NOW_MS
        apply(self.store, [(int(Opcode.SET_WALL_OFFSET), offset_ms)])

    def pipeline(self, requests):
        return self.pipeline_at(self.wall_ms - self.store.wall_offset_ms, requests)

    def call(self, *arguments):
        return self.pipeline([arguments])[0]

    def ask(self, line, *more):
        return self.call(*line.encode().split(), *more)

    def step(self, by_ms):
        apply(self.store, [(int(Opcode.SET_WALL_OFFSET), self.store.wall_offset_ms + by_ms)])
        self.wall_ms += by_ms

    def shown(self, *keys):
        return self.pipeline([one.format(key).encode().split() for key in keys for one in PROBES])


def variants(request):
    yield request
    for place, word in enumerate(request):
        for other in OTHER_TIMES.get(word, ()):
            yield [*request[:place], b"%d" % other, *request[place + 1 :]]


def observed(offset_ms, spec, request):
    store = Stepped(offset_ms)
    store.wall_ms -= 9000
    setup = ["KV SESSION OPEN", "KV LEASE GRANT 900000 ID 9"]
    deadlines = ["PEXPIRE k:1 70000", "HPEXPIRE k:1 60000 FIELDS 1 m"]
    store.pipeline([one.encode().split() for one in setup])
    store.pipeline([*fixtures_for(spec, request), *(one.encode().split() for one in deadlines)])
    store.wall_ms = NOW_MS
    reply = store.pipeline([request])
    store.wall_ms += 1000
    return None if spec.name in RANDOM_READS else reply, store.shown("k:1", "k:2", "k:new")


@pytest.mark.parametrize("spec", PARSED, ids=lambda spec: spec.name)
def test_a_command_does_the_same_at_every_offset(spec):
    for example in request_for(spec):
        for request in variants(example):
            expected = observed(0, spec, request)
            for offset_ms in OFFSETS_MS:
                advice = f"{request}: translate its times; see kv/state/wall_time.py"
                assert observed(offset_ms, spec, request) == expected, advice


@BOTH_WAYS
def test_time_and_generated_ids_are_wall_time(offset_ms):
    store, now = Stepped(offset_ms), [b"%d" % (NOW_MS // 1000), b"0"]
    assert store.call_multi([[b"TIME"]])[-1] == [now]
    assert store.call(b"EVAL", CALL, b"0", b"TIME") == now
    assert store.ask("XADD s * a 1") == b"%d-0" % NOW_MS
    assert store.call(b"EVAL", CALL, b"0", *b"XADD s * a 1".split()) == b"%d-1" % NOW_MS


def test_generated_ids_never_go_back():
    store = Stepped(0)
    assert store.ask("XADD s * a 1") == b"%d-0" % NOW_MS
    store.step(-HOUR_MS)
    assert store.ask("XADD s * a 1") == b"%d-1" % NOW_MS
    assert store.ask("XADD other * a 1") == b"%d-0" % (NOW_MS - HOUR_MS)


@BOTH_WAYS
def test_earlier_deadlines_and_idle_times_keep_their_length(offset_ms):
    store = Stepped(0)
    store.ask(f"SET k v PXAT {NOW_MS + 5000}")
    store.ask(f"SET forever v PXAT {INT64_MAX}")
    store.ask("XGROUP CREATE s m 0 MKSTREAM")
    store.ask("XADD s 1-1 a 1")
    store.ask("XREADGROUP GROUP m c STREAMS s >")
    store.wall_ms += 1000
    store.step(offset_ms)
    store.store = reload(store.store)
    assert store.ask("PTTL k") == 4000
    assert store.ask("PEXPIRETIME k") == store.wall_ms + 4000
    assert store.ask("PEXPIRETIME forever") == INT64_MAX
    assert store.ask("XPENDING s m - + 1") == [[b"1-1", b"c", 1000, 1]]


@BOTH_WAYS
@pytest.mark.parametrize("time_ms", [1, 100 * HOUR_MS + 1, 0, -1, -INT64_MAX])
def test_a_time_long_ago_is_never_taken_for_no_deadline(offset_ms, time_ms):
    store = Stepped(offset_ms)
    payload = store.pipeline([b"SET k v".split(), b"DUMP k".split()])[1]
    assert store.ask(f"PEXPIREAT k {time_ms}") == 1
    store.ask(f"SET set v PXAT {time_ms}")
    store.ask(f"RESTORE restored {time_ms}", payload, b"ABSTTL")
    # To RESTORE, 0 does mean no deadline.
    assert store.ask("EXISTS k set restored") == (time_ms == 0)


@BOTH_WAYS
def test_the_times_inside_a_payload_are_wall_times(offset_ms):
    plain, stepped = Stepped(0), Stepped(offset_ms)
    for line in (
        "HSET h m 1 n 2", "HPEXPIRE h 5000 FIELDS 1 m", "HSETEX all PX 5000 FIELDS 1 m 1",
        "XADD s 1-1 a 1", "XADD s 2-1 a 1", "XGROUP CREATE s m 0",
        "XREADGROUP GROUP m c STREAMS s >", "XNACK s m FAIL IDS 1 2-1",
    ):  # fmt: skip
        plain.ask(line)
    keys = ("h", "all", "s")
    for key in keys:
        for store in (plain, stepped):
            payload = plain.ask(f"DUMP {key}")
            assert store.ask(f"RESTORE {key} 9000", payload, b"REPLACE").text == "OK"
    for _ in range(2):
        plain.wall_ms = stepped.wall_ms = plain.wall_ms + 3000
        assert stepped.shown(*keys) == plain.shown(*keys)
        check_invariants(stepped.store)


@BOTH_WAYS
def test_scripts_on_both_sides_of_a_step_in_one_entry_log_what_they_saw(offset_ms):
    store = Stepped(0)
    script = (
        b"local time = redis.call('TIME') local now = time[1] * 1000 + time[2] / 1000 "
        b"redis.call('SET', KEYS[1], 'v', 'PXAT', string.format('%d', now + 5000)) "
        b"return redis.call('XADD', KEYS[2], '*', 'a', 1)"
    )
    first, second = (
        store._understand([b"EVAL", script, b"2", key, key + b":ids"]) for key in (b"a", b"b")
    )
    commands = [first, (int(Opcode.SET_WALL_OFFSET), offset_ms), second]
    ids = apply_scripts(store.store, store.scripts, (NOW_MS, 0, 0), commands)[::2]
    store.wall_ms += offset_ms
    assert ids == [b"%d-0" % NOW_MS, b"%d-0" % store.wall_ms]
    assert [store.ask(f"XRANGE {key}:ids - +")[0][0] for key in "ab"] == ids
    assert [store.ask(f"PTTL {key}") for key in "ab"] == [5000, 5000]
