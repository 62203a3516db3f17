"""A node's capacity follows its dataset and its limits, though resident memory does not fall."""

import pytest

from raftkv.replica.memory.capacity import CAPACITY_BYTES_MIN, CapacityEstimate, reserve_of

MIB = 1 << 20


class Process(CapacityEstimate):
    """Sizes are in MiB. The limit is 400, of which 100 are the reserve."""

    def at(self, used, dataset, limit=400, history=0):
        self.readings = [("ulimit -v", limit * MIB, int(used * MIB)), ("machine", 1 << 40, MIB)]
        self.update(self.readings, dataset * MIB, (dataset + history) * MIB)
        return self.capacity // MIB

    def fill(self, used, real_size=1):
        dataset = 0
        while self.at(used, dataset) > dataset:
            used, dataset = used + real_size, dataset + 1
        return used, dataset


@pytest.mark.parametrize("real_size", [0.3, 1, 3])
def test_growth_ends_at_the_reserve_whatever_values_really_take(real_size):
    process = Process()
    assert 299 <= process.fill(100, real_size)[0] <= 303
    assert process.limit_name == "ulimit -v"


def test_the_reserve_is_not_sized_for_a_second_copy():
    assert reserve_of(8 << 30) < 1 << 30


@pytest.mark.parametrize("used", [300, 220, 150])
def test_deleting_makes_the_same_room_however_much_the_system_gets_back(used):
    process = Process()
    assert process.at(300, 200) == process.at(used, 50) == 200


def test_freed_memory_that_new_values_do_not_fit_stops_counting():
    process = Process()
    process.at(300, 200)
    used, dataset = process.fill(300)
    assert used < 350
    assert process.at(used, 0) >= dataset // 2


def test_a_passing_buffer_costs_no_capacity_afterwards():
    process = Process()
    process.at(300, 200)
    assert process.at(380, 50) < 50
    assert process.at(300, 50) == 200


def test_a_changed_limit_changes_the_capacity():
    process = Process()
    assert [process.at(300, 200, limit) for limit in (400, 320, 400)] == [200, 170, 200]


def test_the_history_counts_as_room():
    assert Process().at(300, 140, history=60) == 200


def test_a_tiny_dataset_is_never_refused():
    assert Process().at(395, 0) * MIB == CAPACITY_BYTES_MIN


@pytest.mark.parametrize(("used", "capacity"), [(320, 180), (360, 70)])
def test_free_blocks_count_unless_the_process_has_outgrown_them(used, capacity):
    process = Process()
    process.at(used, 100)
    process.note_free_heap(process.readings, 100 * MIB, 100 * MIB)
    assert process.at(used, 100) == capacity
