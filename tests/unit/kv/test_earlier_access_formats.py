"""The earlier access of users, in snapshots and across the switch of the cluster version."""

from raftkv.kv.acl.past_access import oldest_readable
from raftkv.kv.catalog.opcodes import Opcode
from tests.support.kv.driver import apply, load_snapshot, snapshot_bytes, store_at
from tests.support.repo import GOLDEN

SET = (int(Opcode.SET), b"k", b"v")


def set_user(*rules):
    return (int(Opcode.ACL_SETUSER), b"app", *rules)


def floors(store):
    return [oldest_readable(store.users, b"app", [b"KV", b"GET", key], 0) for key in (b"a", b"b")]


COMMANDS = [SET, SET, set_user(b"on", b"~a", b"&c", b"+@all"), SET, set_user(b"~b"), SET]


def test_the_floors_survive_a_snapshot():
    store = store_at(9)
    apply(store, COMMANDS)
    image = (GOLDEN / "kv/image-5-earlier-access.bin").read_bytes()
    assert snapshot_bytes(store) == image
    assert floors(store) == floors(load_snapshot(image)) == [2, 3]


def test_a_user_from_before_the_switch_has_no_floor_until_its_access_grows():
    store = store_at(8)
    apply(store, COMMANDS[:4])
    assert store.users.by_name[b"app"].earlier == ()
    apply(store, [(int(Opcode.SET_LEVEL), 9)])
    assert floors(store) == [0, 0]
    apply(store, COMMANDS[4:])
    assert floors(store) == [0, 3]


def test_a_restored_cluster_has_no_revision_below_a_floor():
    store = store_at(9)
    apply(store, COMMANDS)
    store.begin_again(1000)
    assert store.history.compacted == 1000 > max(floors(store))


def test_long_rules_are_not_kept():
    store = store_at(9)
    patterns = [b"~%d" % number + b"x" * 200 for number in range(400)]
    apply(store, [set_user(b"on", b"~a", b"+@all", *patterns), SET, set_user(b"~b")])
    assert store.users.by_name[b"app"].earlier == ((1, ()),)
