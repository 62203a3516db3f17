"""Cache rules in the store, and which victims EVICT removes."""

import pytest

from raftkv.config.cache_rules import RULES_MAX, CacheRule
from raftkv.errors import CommandError
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog.databases import MARK, prefix_of
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR, OUT_OF_MEMORY, ErrorReply, Opcode
from raftkv.kv.commands.caches import TOO_MANY_RULES, parse_raft_cache
from raftkv.kv.commands.generic import OTHER_CACHE_RULES
from raftkv.kv.state.history.history import DELETE
from raftkv.kv.state.local.cache_reads import NAMES_BYTES_MAX, CacheReads
from raftkv.kv.state.system.caches import CacheRules
from raftkv.kv.store import EXPIRE_SLICE_KEYS
from raftkv.replica.writes.witness_store import WitnessStore
from tests.support.kv.commands import command, grant
from tests.support.kv.driver import apply, reload, take_events, words
from tests.support.kv.events import record_events
from tests.support.kv.leader import leader_at

ONE = prefix_of(1)
FULL, SEED = int(Opcode.CACHE_FULL), int(Opcode.CACHE_SEED)


def rule(text):
    return parse_raft_cache(words(f"RAFT CACHE {text}"), None)


def eviction(leader, *keys):
    return (int(Opcode.EVICT), *(one for key in keys for one in (key, leader.store.held(key)[3])))


@pytest.fixture
def leader():
    leader = leader_at()
    leader.take(rule("ADD 0 c: 1mb"), command("MSET", "c:1", "a", "c:2", "b", "job", "c"))
    return leader


@pytest.mark.parametrize(
    ("key", "cache"),
    [
        (b"", b""),
        (b"\xfe", b"\xfe"),
        (b"lock:1", None),
        (b"lock:old:1", b"lock:old:"),
        (ONE + b"page:1", ONE + b"page:"),
        (ONE + b"page", None),
        (prefix_of(2) + b"page:1", None),
    ],
)
def test_the_longest_prefix_in_a_keys_own_database_decides(key, cache):
    rules = (0, b"", 9), (0, b"\xfe", 9), (0, b"lock:old:", 9), (0, b"lock:", 0), (1, b"page:", 9)
    assert CacheRules(CacheRule(*one) for one in rules).cache_of(key) == cache


class TestEvict:
    def test_victims_are_deleted_under_one_revision_with_an_event(self, leader):
        store = leader.store
        record_events(store, "EA")
        record_events(leader.follower, "EA")
        before = store.revision
        assert leader.take(eviction(leader, b"c:1", b"c:2", b"c:2", b"job")) == [2]
        changes = [one[:3] for one in store.history.changes_after(before, 9)]
        assert changes == [(before + 1, DELETE, b"c:1"), (before + 1, DELETE, b"c:2")]
        assert take_events(store) == [(b"c:1", b"evicted"), (b"c:2", b"evicted")]
        assert reload(store).caches[3:] == ({b"c:": 2}, 2)

    @pytest.mark.parametrize(
        "change", [command("SET", "c:1", "a"), rule("ADD 0 c:1 KEEP"), rule("REMOVE 0 c:")]
    )
    def test_a_victim_survives_a_write_or_rule_since_its_choice(self, leader, change):
        assert leader.take(change, eviction(leader, b"c:1"))[1] == 0
        assert leader.get("c:1") == b"a"

    def test_a_victim_survives_a_lease_since_its_choice(self, leader):
        (lease,) = leader.take(grant())
        attach = (Opcode.LEASE_ATTACH, lease, 9, b"c:1")
        assert leader.take(attach, eviction(leader, b"c:1")) == [1, 0]

    def test_a_script_sees_the_eviction_before_it(self, leader):
        script = command("EVAL", "return redis.call('APPEND', 'c:1', 'xyz')", 0)
        assert leader.take(eviction(leader, b"c:1"), script) == [1, 3]
        assert leader.get("c:1") == b"xyz"

    def test_a_script_sees_a_hash_whose_fields_expire_only_in_apply(self, leader):
        leader.take(
            *(command("SET", f"k{n}", "", "PX", 1) for n in range(EXPIRE_SLICE_KEYS)),
            command("HSET", "c:h", "old", 1, "new", 2),
            command("HPEXPIRE", "c:h", 5, "FIELDS", 1, "old"),
        )
        leader.now_ms += 10
        script = command("EVAL", "return redis.call('EXISTS', 'c:h')", 0)
        assert leader.take(eviction(leader, b"c:h"), script) == [0, 1]

    def test_malformed_eviction_changes_nothing(self, leader):
        assert leader.take((*eviction(leader, b"c:1"), b"c:2")) == [INTERNAL_ERROR]
        assert (leader.get("c:1"), leader.store.caches.evicted_total) == (b"a", 0)


class TestRules:
    def test_rule_is_replaced_and_removed_by_its_prefix(self, leader):
        assert leader.take(rule("add 0 c: 2kb"), rule("REMOVE 1 c:")) == ["OK", 0]
        assert [*reload(leader.store).caches.rules] == [(0, b"c:", 2048)]
        assert leader.take(rule("REMOVE 0 c:")) == [1]

    def test_a_seed_is_ignored_once_there_were_rules(self, leader):
        leader.take(rule("REMOVE 0 c:"))
        for store, count in ((reload(leader.store), 0), (leader_at().store, 1)):
            apply(store, [(SEED, 1, b"", 4096)])
            assert len(store.caches.rules) == count

    def test_number_of_rules_is_limited(self, leader):
        results = leader.take(*(rule(f"ADD 1 {n} keep") for n in range(RULES_MAX)))
        assert results[-2:] == ["OK", ErrorReply(TOO_MANY_RULES)]

    def test_witness_keeps_cache_rules(self, leader):
        witness = WitnessStore.of(leader.store)
        apply(witness, [rule("ADD 1 '' KEEP"), eviction(leader, b"c:1")])
        assert len(reload(witness).caches.rules) == 2

    def test_swapdb_needs_equal_rules_in_both_databases(self, leader):
        swap = command("SWAPDB", 0, 1)
        assert leader.take(swap) == [ErrorReply(OTHER_CACHE_RULES)]
        assert leader.take(rule("ADD 1 c: 1mb"), swap) == ["OK", "OK"]

    @pytest.mark.parametrize(
        ("arguments", "message"),
        [
            ([b"1", b""], "syntax"),
            ([b"16", b"", b"1mb"], "out of range"),
            ([b"1", b"", b"0"], "such as 200mb"),
            ([b"1", b"", b"\xff"], "such as 200mb"),
            ([b"1", b"x" * 1025, b"1mb"], "1024 bytes"),
            ([b"0", MARK, b"1mb"], "reserved"),
        ],
    )
    def test_invalid_rule_is_rejected_with_the_reason(self, arguments, message):
        with pytest.raises(CommandError, match=message):
            parse_raft_cache([b"RAFT", b"CACHE", b"ADD", *arguments], None)


@pytest.mark.parametrize("end", [(FULL, 1), rule("REMOVE 0 c:"), rule("ADD 0 c: KEEP")])
def test_the_headroom_ends_at_its_position_in_the_log(leader, end):
    leader.take((int(Opcode.LIMIT_DATASET), 100))
    assert not reload(leader.store).dataset_is_full
    write = command("INCR", "n")
    assert leader.take(write, end, write)[::2] == [1, ErrorReply(OUT_OF_MEMORY)]
    assert reload(leader.store).dataset_is_full


class TestReads:
    @pytest.fixture
    def reads(self, leader):
        reads = CacheReads()
        reads.set_rules(leader.store.caches.rules)
        leader.store.note_reads_in(reads)
        return reads

    @pytest.mark.parametrize("name", ["GET", "MGET", "STRLEN"])
    @pytest.mark.parametrize("size", [1, 3])
    def test_each_read_of_a_cache_counts_once(self, leader, reads, name, size):
        commands = [command(name, key) for key in ("job", "c:1", "c:9")]
        for first in range(0, 3, size):
            leader.store.execute_all(commands[first : first + size])
        assert (reads.hits, reads.misses, [*reads.take_names()]) == (
            {b"c:": 1},
            {b"c:": 1},
            [b"c:1"],
        )

    @pytest.mark.parametrize(
        ("first", "again"),
        [("SET c:k v", "SET c:k w NX"), ("SET c:k v", "SETNX c:k w"), ("SET c:k v", "MSETNX c:k w"),
         ("SET c:k v", "PERSIST c:k"), ("SET c:k v", "EXPIRE c:k 9 XX"),
         ("SADD c:k a", "SADD c:k a"), ("SADD c:k a", "SREM c:k b"), ("PFADD c:k a", "PFADD c:k a"),
         ("HSET c:k f v", "HSETNX c:k f w"), ("ZADD c:k 1 a", "ZADD c:k NX 2 a"),
         ("RPUSH c:k a", "LREM c:k 0 b"), ("XADD c:k 1 f v", "XDEL c:k 2")],
    )  # fmt: skip
    def test_a_write_that_changes_nothing_is_a_use_but_no_hit(self, leader, reads, first, again):
        leader.take(command(*first.split()))
        reads.take_names()
        store, own = leader.store, [command(*again.split())]
        store.apply(
            store.applied_index + 1, encode_batch(leader.now_ms, leader.now_ms, 0, own), own
        )
        assert (reads.hits, [*reads.names]) == ({b"c:": 0}, [b"c:k"])

    @pytest.mark.parametrize("name", ["TYPE", "PTTL", "MEMORY USAGE", "OBJECT ENCODING"])
    def test_inspecting_a_key_does_not_count_as_an_access(self, leader, reads, name):
        leader.store.execute(command(*name.split(), "c:1"))
        assert (reads.hits, reads.names) == ({b"c:": 0}, {})

    def test_mget_counts_once_while_an_ended_lease_awaits_removal(self, leader, reads):
        (lease,) = leader.take(grant())
        leader.take((Opcode.LEASE_ATTACH, lease, 9, b"job"), (Opcode.LEASE_REVOKE, lease))
        assert leader.store.execute(command("MGET", "c:1", "job")) == [b"a", None]
        assert reads.hits == {b"c:": 1}

    def test_dry_runs_and_the_reads_of_other_nodes_do_not_count(self, leader, reads):
        leader.take(command("GET", "c:1"))
        assert reads.hits == {b"c:": 0}

    def test_the_collected_names_are_bounded(self, reads):
        for number in range(100):
            reads.note(b"c:%060000d" % number, True)
        assert sum(map(len, reads.names)) < NAMES_BYTES_MAX + 60_002
