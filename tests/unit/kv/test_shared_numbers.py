"""Equal numbers share one object, also in the compiled build; see `entries.Shared`."""

import pytest

from raftkv.kv.state.entries import CREATE_REVISION, DEADLINE, MODIFY_REVISION, VALUE
from tests.support.kv.commands import parsed
from tests.support.kv.driver import apply, reload, store_at


def store_after(lines):
    store = store_at()
    # The interpreter shares integers up to 256 anyway.
    apply(store, [*map(parsed, ["SET other 1"] * 300 + lines.split(", "))])
    return store


def test_the_keys_of_one_command_share_their_revision():
    store = store_after("MSET a 1 b 1")
    first, second = store.held(b"a"), store.held(b"b")
    assert first[CREATE_REVISION] is first[MODIFY_REVISION] is second[MODIFY_REVISION]


@pytest.mark.parametrize("lines", ["SET b 1 EX 9", "SET b 1, EXPIRE b 9", "SET b 1 EX 9, INCR b"])
def test_keys_share_their_deadline(lines):
    store = store_after(f"SET a 1 EX 9, {lines}")
    for one in (store, reload(store)):
        assert one.held(b"a")[DEADLINE] is one.held(b"b")[DEADLINE]


@pytest.mark.parametrize(
    ("lines", "mapping"),
    [
        pytest.param(f"ZADD k 2 {'b' * 5000}, ZADD k 1 a", "root", id="one member"),
        pytest.param(f"ZADD k 1 a 2 {'b' * 5000}", "root", id="two members"),
        ("HSET k a 1, HEXPIRE k 9 FIELDS 1 a", "times"),
    ],
)
def test_a_map_shares_its_numbers_with_their_order(lines, mapping):
    value = store_after(lines).held(b"k")[VALUE]
    assert getattr(value, mapping)[b"a"] is value.order[0][0]
