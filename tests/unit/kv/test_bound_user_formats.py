"""Users that are bound to databases, in the log and in snapshots."""

import msgspec

from raftkv.kv.acl.users import User, pack_user, unpack_user
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog.databases import prefix_of
from raftkv.kv.catalog.opcodes import OK, ErrorReply, Opcode
from raftkv.kv.commands.leases import OF_OTHER_DATABASES, lease_in_databases
from tests.support.kv.commands import TTL_MS, grant, leased_set
from tests.support.kv.driver import apply, load_snapshot, snapshot_bytes, store_at
from tests.support.repo import GOLDEN

COMMANDS = [
    (int(Opcode.ACL_SETUSER), b"app", b"on", b"~*", b"db=5,3", b"(resetdbs)", b"(+ping)"),
    grant(7),
    leased_set(7, prefix_of(5) + b"k", b"v"),
    (int(Opcode.LEASE_KEEPALIVE), lease_in_databases(7, frozenset((3, 5, 99)))),
    (int(Opcode.LEASE_KEEPALIVE), lease_in_databases(7, frozenset((0, 3)))),
]


def test_the_entry_and_the_snapshot_are_those_of_the_golden_files():
    assert encode_batch(0, 0, 0, COMMANDS) == (GOLDEN / "kv/batch-2-bound-users.bin").read_bytes()
    store = store_at(8)
    assert apply(store, COMMANDS) == [OK, 7, OK, TTL_MS, ErrorReply(OF_OTHER_DATABASES)]
    image = (GOLDEN / "kv/image-5-bound-users.bin").read_bytes()
    assert snapshot_bytes(store) == image
    user = load_snapshot(image).users.by_name[b"app"]
    assert [selector.databases for selector in user.selectors] == [(3, 5), (), None]


def test_an_unbound_user_is_written_as_earlier_releases_read_it():
    packed = pack_user(b"app", User(1))
    selector = [[b"-@all"], [], False, [], False]
    assert msgspec.msgpack.decode(packed) == [b"app", [1, False, False, [], [selector]]]
    assert unpack_user(packed) == (b"app", User(1))
