"""The keys that a command is declared to have are the keys that its handler touches.

Databases, the ACL and keyspace events rely on the declarations. This check does not: it executes
the examples of every command in database 3, and watches the hash tables of the store.
"""

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.acl.key_flags import key_uses
from raftkv.kv.acl.requests import requests_in
from raftkv.kv.acl.selectors import Use
from raftkv.kv.apply.dispatch import OPERATIONS
from raftkv.kv.catalog import key_specs, request_keys
from raftkv.kv.catalog.databases import client_name, prefix_of
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.commands.operation import ONE_KEY, Keys
from tests.support.differential.store_under_test import StoreUnderTest
from tests.support.server.command_table import ALL, PARSED, TABLE, fixtures_for, request_for

# Compiled code does not call the methods of a subclass of dict.
pytestmark = pytest.mark.pure

DATABASE = 3
# The keys of a script are those of the commands that it calls; KV RANGE has bounds.
COMMANDS = [
    one
    for one in PARSED
    if one.group != "scripting" and not one.name.startswith(("kv|eval", "kv|range"))
]


def watched(method):
    def call(self, key, *rest):
        self.touched.add(key)
        return method(self, key, *rest)

    return call


class WatchedBucket(dict):
    get, pop = watched(dict.get), watched(dict.pop)
    __getitem__, __setitem__ = watched(dict.__getitem__), watched(dict.__setitem__)
    __contains__, __delitem__ = watched(dict.__contains__), watched(dict.__delitem__)


def execute(request, fixtures):
    """Return the stored names of the keys that a request touches, and of those that it changes."""
    ours = StoreUnderTest()
    ours.database = DATABASE
    ours.pipeline([b"KV SESSION OPEN".split(), b"KV LEASE GRANT 900000 ID 9".split(), *fixtures])
    keyspace = ours.store._keyspace
    revision, WatchedBucket.touched = keyspace.revision, set()
    keyspace.buckets[:] = map(WatchedBucket, keyspace.buckets)
    ours.call(*request)
    return WatchedBucket.touched, {one[2] for one in keyspace.history.changes_after(revision, 99)}


def check(spec, request):
    touched, changed = execute(request, fixtures_for(spec, request))
    stored = request_keys.qualify(request, DATABASE)
    keys = {stored[at] for at in key_specs.key_positions(stored)}
    # A pop reaches its later keys only if the first are missing.
    touched |= execute(request, [])[0]
    command = TABLE.resolve(stored).parse(type(request)(stored), Limits())
    if command[0] in (Opcode.SORT, Opcode.SORT_STORE):
        # It looks up more keys by its patterns, for which the ACL demands access to all.
        touched -= {prefix_of(DATABASE) + name for name in (b"k:2", b"k:3")}
    own = touched
    if command[0] in (Opcode.MOVE, Opcode.COPY_TO):
        own = {prefix_of(DATABASE) + client_name(key) for key in touched}
    advice = f"{request}: fix its syntax in table.py, or its rule in key_specs.py"
    assert all(key.startswith(prefix_of(DATABASE)) for key in own), advice
    assert own == keys, advice
    if command[0] not in (Opcode.EXEC, Opcode.TXN, Opcode.ONCE):
        advice = f"{request}: fix `keys` in the Operation of {Opcode(command[0]).name}"
        assert set(OPERATIONS[command[0]].keys.of(command)) == touched, advice
    writable = {
        inner[at]
        for name, inner in requests_in(key_specs.name_of(request), request)
        for at, uses in key_uses(name, inner)
        # As in Redis, read access suffices to consume a stream.
        if uses & Use.WRITE or name == b"XREADGROUP"
    }
    assert set(map(client_name, changed)) <= writable, f"{request}: fix `keys` in its row"


def check_examples(spec):
    for request in request_for(spec, repeated=True):
        check(spec, request)


@pytest.mark.parametrize("spec", COMMANDS, ids=lambda spec: spec.name)
def test_a_command_touches_exactly_its_declared_keys(spec):
    check_examples(spec)


@pytest.mark.parametrize(
    ("name", "wrong"),
    [
        ("GET", {"first_key": 2}),
        ("HSET", {"last_key": 2}),
        ("MSET", {"key_step": 1}),
        ("DEL", {"last_key": 2}),
        ("RENAME", {"last_key": 1}),
        ("BLPOP", {"last_key": -3}),
        ("BITOP", {"first_key": 3}),
        ("ZUNIONSTORE", {"first_key": 0}),
        ("LMPOP", {"key_count_at": 2}),
        ("OBJECT|ENCODING", {"first_key": 3}),
        ("XREAD", []),
        ("SORT", [1]),
    ],
)
def test_a_wrong_key_position_in_a_request_is_found(name, wrong, monkeypatch):
    word = name.encode()
    monkeypatch.setattr(request_keys, "ONE_KEY", ())
    if isinstance(wrong, dict):
        monkeypatch.setitem(key_specs._SHAPES, word, key_specs._SHAPES[word]._replace(**wrong))
    else:
        monkeypatch.setitem(key_specs._RULES, word, lambda _: wrong)
    with pytest.raises(AssertionError, match="fix its syntax"):
        check_examples(ALL[name.lower()])


@pytest.mark.parametrize(
    ("name", "wrong"),
    [("MSET", Keys(1, -1)), ("SMOVE", ONE_KEY), ("ZUNIONSTORE", Keys(count_at=4))],
)
def test_a_wrong_key_position_among_operands_is_found(name, wrong, monkeypatch):
    monkeypatch.setitem(OPERATIONS, Opcode[name], OPERATIONS[Opcode[name]]._replace(keys=wrong))
    with pytest.raises(AssertionError, match="in the Operation"):
        check_examples(ALL[name.lower()])
