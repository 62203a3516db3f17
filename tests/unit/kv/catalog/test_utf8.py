"""Results whose text is not UTF-8 are hashed, stored and replayed the same way on every node."""

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.apply.exactly_once import RESULT_TOO_LARGE
from raftkv.kv.apply.registry import PARSERS
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.databases import client_name, database_of, prefix_of
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.state.system.sessions import RESULT_BYTES_MAX, size_of
from raftkv.kv.store import KvStore
from tests.support.kv.commands import multi
from tests.support.kv.driver import (
    apply,
    apply_scripts,
    check_invariants,
    reload,
    scripting,
    snapshot_bytes,
)

CLAIM = "XAUTOCLAIM NAME g c 0 0"
# The commands whose errors quote an argument. NAME is that argument.
QUOTING = [
    "XREADGROUP GROUP g c STREAMS NAME >",
    "XREADGROUP GROUP NAME c STREAMS s >",
    "XPENDING NAME g",
    "XCLAIM s NAME c 0 1-1",
    CLAIM,
    "XGROUP SETID s NAME 0",
    "XGROUP CREATECONSUMER s NAME c",
    "XGROUP DELCONSUMER s NAME c",
    "XINFO CONSUMERS s NAME",
    "ACL DRYRUN NAME GET k",
    "ACL DRYRUN default NAME",
]
# A name, and how a stored text shows it.
NAMES = [
    pytest.param(b"a\xff", "a\ufffd", id="invalid byte"),
    # Two bytes become one character, so the stored text is shorter.
    pytest.param(b"a\xe2\x82", "a\ufffd", id="truncated character"),
    pytest.param(prefix_of(1) + "café".encode(), "café", id="database 1"),
]
SESSION = 1


def parsed(line, name=b""):
    words = [name if word == b"NAME" else word for word in line.encode().split()]
    return PARSERS[words[0]](words, Limits())


def once(command):
    return (int(Opcode.ONCE), SESSION, 1, 1, *command)


def filled():
    store = KvStore()
    apply(store, [parsed("XADD s 1-1 f v"), (int(Opcode.SESSION_OPEN), 60_000)])
    return store


@pytest.mark.parametrize(("name", "shown"), NAMES)
@pytest.mark.parametrize("line", QUOTING)
def test_the_error_quotes_the_name_and_the_batch_goes_on(line, name, shown):
    store, command, count = filled(), parsed(line, name), parsed("INCR n")
    first, alone, (second, inside), third = apply(
        store, [count, command, multi(count, command), count]
    )
    assert (first, second, third) == (1, 2, 3)
    assert client_name(name) in alone.message.encode("utf-8", "surrogateescape")
    assert inside == alone
    assert not store.alarms
    check_invariants(store)


@pytest.mark.parametrize(("name", "shown"), NAMES)
@pytest.mark.parametrize("wrap", [tuple, multi], ids=["alone", "in a transaction"])
def test_a_retry_is_the_same_on_a_node_that_loaded_a_snapshot(wrap, name, shown):
    store, command = filled(), once(wrap(parsed(CLAIM, name)))
    (first,) = apply(store, [command])
    restored = reload(store)
    assert restored.status.session_bytes == store.status.session_bytes
    for node in (store, restored):
        retry, outcome = apply(node, [command, (int(Opcode.OUTCOME), SESSION, 1)])
        assert (retry, outcome) == (first, ["applied", first])
    assert restored.state_hash == store.state_hash
    assert snapshot_bytes(restored) == snapshot_bytes(store)
    error = first if wrap is tuple else first[0]
    assert error.message == f"NOGROUP No such key '{shown}' or consumer group 'g'"


@pytest.mark.parametrize(("name", "shown"), NAMES)
@pytest.mark.parametrize("wrap", [once, multi])
def test_the_logged_result_of_a_script_shows_the_name(wrap, name, shown):
    script = b"""redis.call('SELECT', ARGV[1])
        return {redis.pcall('XPENDING', KEYS[1], 'g'), redis.status_reply(KEYS[1])}"""
    request = [b"EVAL", script, b"1", client_name(name), b"%d" % database_of(name)]
    command = PARSERS[b"EVAL"](request, Limits())
    (result,) = apply_scripts(filled(), scripting(), (0, 0, 0), [wrap(command)])
    error, status = result if wrap is once else result[0]
    assert error.message == f"NOGROUP No such key '{shown}' or consumer group 'g'"
    assert status == shown


def test_a_session_measures_a_result_before_its_text_is_converted():
    # 0.2.0 refused this write and kept running, so its logs must replay with the same refusal.
    store = filled()
    inner = multi(parsed("GETDEL big"), parsed(CLAIM, prefix_of(1) + b"s"))
    apply(store, [parsed("SET big NAME")])
    room = RESULT_BYTES_MAX - size_of(apply(store, [inner])[0])
    apply(store, [parsed("SET big NAME", bytes(room + 1))])
    assert apply(store, [once(inner)]) == [RESULT_TOO_LARGE]
    assert store.execute(parsed("STRLEN big")) == room + 1


def test_the_hash_of_such_results_is_part_of_the_log_format():
    store = filled()
    name = prefix_of(1) + b"a\xff\xe2\x82"
    commands = [parsed(line, name) for line in QUOTING]
    apply(store, [*commands, multi(*commands), once(parsed(CLAIM, name))])
    assert store.state_hash.hex() == "6081225ba2887c0992322f26163f56d8"


@pytest.mark.parametrize("line", [line for line in QUOTING if " s NAME" in line or "ACL" in line])
def test_a_long_name_is_shortened_from_version_4_on(line):
    store, name = filled(), b"\xff" * 100_000
    before, _, after = apply(
        store,
        [
            parsed(line, name),
            (int(Opcode.SET_LEVEL), cluster_version.VERSION_4),
            parsed(line, name),
        ],
    )
    whole = name.decode("utf-8", "surrogateescape")
    assert after.message == before.message.replace(whole, whole[:1024] + "...") != before.message
