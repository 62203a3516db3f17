"""The leader's choice of victims, on a store whose log the test decides."""

import random

import pytest

from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.state.memory.memory_accounting import ENTRY_BYTES
from raftkv.replica.caches import evictor, index
from raftkv.replica.caches.evictor import Evictor, share_room
from raftkv.replica.caches.index import CacheIndex
from raftkv.seams import DISK_FULL
from tests.support.kv.commands import command, grant, multi
from tests.support.kv.driver import apply, store_at

ADD, LIMIT = int(Opcode.CACHE_ADD), int(Opcode.LIMIT_DATASET)


def sets(prefix, numbers, size=1000):
    """Return writes of keys whose accounted size is `size`."""
    keys = [b"%s%d" % (prefix, number) for number in numbers]
    return [(int(Opcode.SET), key, bytes(size - len(key) - ENTRY_BYTES)) for key in keys]


class Leader:
    """Has a cache `c` with room for ten keys."""

    def __init__(self, *earlier):
        self.store, self.proposed, self.now_ms = store_at(), [], 0
        apply(self.store, [(ADD, 0, b"c", 10_500), *earlier])
        self.index = CacheIndex(self.store, [])
        self.evictor = Evictor(self.store, self.index, lambda *run: self.proposed.append(run))
        self.write()

    def write(self, *commands):
        """Apply commands, and then all that the evictor proposes."""
        results = apply(self.store, commands)
        while self.evictor.turn(self.now_ms) or self.proposed:
            while self.proposed:
                proposed, completion = self.proposed.pop(0)
                completion.resolve(apply(self.store, proposed))
        return results

    def numbers(self, prefix=b"c"):
        return sorted(int(key[1:]) for key, _, _ in self.store.entries() if key[:1] == prefix)


def test_the_order_is_exact_lru(monkeypatch):
    monkeypatch.setattr(index, "_OLDEST_PER_SHARD", 3)
    dice, order, model = random.Random(1), index.LruOrder(), {}
    for _ in range(10_000):
        key, chance = b"%d" % dice.randrange(400), dice.random()
        if chance < 0.5:
            order.put(key, size := dice.randrange(9))
            model.pop(key, None)
            model |= {key: size} if size else {}
        elif chance < 0.85:
            order.touch(key)
            model |= {key: model.pop(key)} if key in model else {}
        elif model:
            oldest = next(iter(model))
            assert order.pop_oldest() == oldest
            del model[oldest]
        assert order.used_bytes == sum(model.values())


def test_the_least_recently_used_keys_go():
    leader = Leader(*sets(b"j", range(30)), *sets(b"c", range(10)))
    leader.index.touch([b"c0", b"j0"])
    leader.write(*sets(b"c", [1, 10, 11]))
    assert leader.numbers() == [0, 1, *range(4, 12)]
    assert leader.evictor.other_bytes == 30_000


@pytest.mark.parametrize("limits", [(), ((ADD, 0, b"c", 1 << 20), (LIMIT, 15_000))])
def test_a_value_that_cannot_fit_displaces_nothing(limits):
    leader = Leader(*limits, *sets(b"c", range(10)))
    leader.write(*sets(b"c", [99], size=20_000))
    assert leader.numbers() == [*range(10)]


def test_a_scan_in_slices_evicts_no_more_than_needed(monkeypatch):
    monkeypatch.setattr(index, "SCAN_SLICE_KEYS", 7)
    leader = Leader((ADD, 0, b"c", 1 << 20), (LIMIT, 90_900), *sets(b"c", range(100)))
    assert 89 <= len(leader.numbers()) <= 90


def test_only_writes_raise_the_number_of_victims_per_turn(monkeypatch):
    leader = Leader((ADD, 0, b"c", 1 << 20), *sets(b"c", range(100)))
    monkeypatch.setattr(evictor, "_IN_FLIGHT_MAX", 4)
    apply(leader.store, [(ADD, 0, b"c", 1024)])
    for _ in range(3):
        while leader.proposed:
            commands, completion = leader.proposed.pop()
            completion.resolve(apply(leader.store, commands))
        leader.evictor.turn(0)
        assert sum(len(one.keys) for _, one in leader.proposed) == 4
    for first, in_flight in ((100, 14), (110, 24)):
        apply(leader.store, sets(b"c", range(first, first + 10)))
        leader.evictor.turn(0)
        assert sum(len(one.keys) for _, one in leader.proposed) == in_flight


def test_writes_are_seen_even_without_a_history():
    leader = Leader()
    leader.store.history.bound(0, 0)
    leader.write(*sets(b"c", range(50)))
    assert leader.numbers() == [*range(40, 50)]


def test_a_flush_and_the_writes_of_its_transaction_are_counted():
    leader = Leader(*sets(b"c", range(10)))
    inner = [command("FLUSHALL"), *sets(b"c", [1], size=2000), *sets(b"c", [77])]
    leader.write(multi(*inner))
    assert leader.index.orders[b"c"].used_bytes == 3000


def test_a_change_of_rules_keeps_the_order():
    leader = Leader(*sets(b"c", range(10)))
    leader.index.touch([b"c1", b"c2"])
    leader.write((ADD, 0, b"c0", 0))
    leader.write((ADD, 0, b"c", 3500))
    assert leader.numbers() == [0, 1, 2, 9]


def test_a_key_counts_only_while_it_has_no_lease():
    leader = Leader(*sets(b"c", range(10)))
    (lease,) = leader.write(grant())
    leader.write((Opcode.LEASE_ATTACH, lease, 9, b"c0"))
    leader.write(*sets(b"c", [10]))
    assert len(leader.numbers()) == 11
    leader.write((Opcode.LEASE_DETACH, b"c0"))
    assert len(leader.numbers()) == 10


def test_a_failed_eviction_is_repeated_after_a_pause():
    leader = Leader()
    apply(leader.store, sets(b"c", range(15)))
    leader.evictor.turn(0)
    leader.proposed.pop()[1].fail(DISK_FULL)
    for leader.now_ms, count in ((0, 15), (1000, 10)):
        leader.write()
        assert len(leader.numbers()) == count


def test_caches_shrink_for_other_data_before_writes_are_refused():
    leader = Leader((LIMIT, 20_500), *sets(b"c", range(10)))
    leader.write(*sets(b"j", range(17)))
    assert (leader.numbers(), leader.store.dataset_is_full) == ([7, 8, 9], False)
    leader.write(*sets(b"j", range(21)))
    assert (leader.numbers(), leader.store.dataset_is_full) == ([], True)
    leader.write(command("DEL", "j0", "j1"))
    assert leader.write(*sets(b"c", range(9))) == ["OK"] * 9
    assert (leader.numbers(), leader.numbers(b"j")) == ([8], [*range(2, 21)])


@pytest.mark.parametrize(
    ("used", "room", "budgets"),
    [((100, 300), 200, (50, 150)), ((10, 300), 200, (50, 190)), ((10, 10), -5, (0, 0))],
)
def test_caches_share_scarce_room_by_their_sizes(used, room, budgets):
    shares = share_room({0: 100, 1: 300}, dict(enumerate(used)), room)
    assert shares == dict(enumerate(budgets))
