"""The ring of state hashes behaves like a dict of the most recent indexes."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from raftkv.replica.snapshots.recent_hashes import RecentHashes

SIZE = 5


@given(st.lists(st.sampled_from([0, 1, 1, 1, 1, 2, SIZE, 12]), max_size=20))
def test_the_ring_has_the_last_indexes_and_no_other(steps: list[int]) -> None:
    ring, index = RecentHashes(SIZE), 0
    model: dict[int, bytes] = {}
    for step in steps:
        index += step
        if step:
            model[index] = index.to_bytes(16, "little")
            model = {at: value for at, value in model.items() if at > index - SIZE}
            ring.note(index, model[index])
        else:
            model.clear()
            ring.clear()
    assert list(ring.items()) == list(model.items())
    assert len(ring) == len(model)
    for at in (*range(index + 2 * SIZE), 2**64 - 1):
        assert ring.get(at) == model.get(at)
