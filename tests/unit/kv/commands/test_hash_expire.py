"""Deadlines of single fields: replies, what all commands make of them, and how they end."""

from __future__ import annotations

import random

import pytest

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.apply.registry import PARSERS
from raftkv.kv.catalog.opcodes import ErrorReply, Opcode
from raftkv.kv.commands.hash_value import ExpiringHash
from raftkv.kv.state.history.history import EXPIRE, PUT
from raftkv.kv.store import EXPIRE_SLICE_KEYS, KvStore
from tests.support.cases import first_short
from tests.support.kv.commands import parsed
from tests.support.kv.driver import (
    apply,
    check_invariants,
    load_snapshot,
    reload,
    snapshot_slices,
)
from tests.support.kv.old_formats import released_bytes
from tests.support.repo import GOLDEN

GOLDEN_FILE = GOLDEN / "kv" / "image-3-fields.bin"
MISSING = "ERR Mandatory argument FIELDS is missing or not at the right position"
OTHER_COUNT = "ERR The `numfields` parameter must match the number of arguments"


def ask(store: KvStore, lines: str, at_ms: int = 0) -> list[object]:
    """Apply requests, separated by `|`, in one batch."""
    commands = [parsed(line.strip()) for line in lines.split("|")]
    results = apply(store, commands, at_ms=at_ms)
    check_invariants(store)
    return results


@pytest.fixture
def store() -> KvStore:
    store = KvStore()
    ask(store, "HSET h a 1 b 2 c 3", at_ms=1000)
    return store


# ---------------------------------------------------------------- replies

REPLIES = """
HEXPIRE h 10 FIELDS 3 a none a -> [1, -2, 1]
HPEXPIRE h 10 FIELDS 1 a ; HPTTL h FIELDS 3 a b none -> [10, -1, -2]
HPEXPIREAT h 5500 FIELDS 1 a ; HTTL h FIELDS 1 a -> [5]
HPEXPIREAT h 5500 FIELDS 1 a ; HEXPIRETIME h FIELDS 1 a -> [6]
HEXPIREAT h 5 FIELDS 1 a ; HPEXPIRETIME h FIELDS 1 a -> [5000]
HPEXPIRE h 9 FIELDS 1 a ; HPEXPIRE h 5 NX FIELDS 2 a b -> [0, 1]
HPEXPIRE h 9 FIELDS 1 a ; HPEXPIRE h 5 XX FIELDS 2 a b -> [1, 0]
HPEXPIRE h 9 FIELDS 1 a ; HPEXPIRE h 12 GT FIELDS 2 a b -> [1, 0]
HPEXPIRE h 9 FIELDS 1 a ; HPEXPIRE h 9 GT FIELDS 1 a -> [0]
HPEXPIRE h 9 FIELDS 1 a ; HPEXPIRE h 12 LT FIELDS 2 a b -> [0, 1]
HPEXPIRE h 9 FIELDS 1 a ; HPEXPIREAT h 1 NX FIELDS 4 a b none b -> [0, 2, -2, -2]
HEXPIRE h 0 FIELDS 3 a b c ; EXISTS h -> 0
HEXPIRE none 5 FIELDS 2 a b -> [-2, -2]
HTTL none FIELDS 2 a b -> [-2, -2]
HPERSIST none FIELDS 1 a -> [-2]
HPEXPIRE h 9 FIELDS 1 a ; HPERSIST h FIELDS 4 a a b none -> [1, -1, -1, -2]
HPEXPIRE h 9 FIELDS 1 a ; HPERSIST h FIELDS 1 a ; HTTL h FIELDS 1 a -> [-1]
HGETEX h FIELDS 2 a none -> [b'1', None]
HGETEX none EX 5 FIELDS 1 a -> [None]
HGETEX h PX 70 FIELDS 2 a none ; HPTTL h FIELDS 2 a b -> [70, -1]
HPEXPIRE h 9 FIELDS 1 a ; HGETEX h PERSIST FIELDS 1 a ; HPTTL h FIELDS 1 a -> [-1]
HGETEX h PXAT 1 FIELDS 3 a b c -> [b'1', b'2', b'3']
HGETEX h PXAT 1 FIELDS 3 a b c ; EXISTS h -> 0
HGETDEL h FIELDS 3 a none a -> [b'1', None, None]
HGETDEL h FIELDS 3 a b c ; EXISTS h -> 0
HGETDEL none FIELDS 1 a -> [None]
HSETEX h EX 5 FIELDS 2 a 7 d 8 ; HPTTL h FIELDS 3 a b d -> [5000, -1, 5000]
HSETEX h FNX FIELDS 2 a 7 d 8 -> 0
HSETEX h FXX FIELDS 2 a 7 d 8 -> 0
HSETEX h FXX FIELDS 2 a 7 b 8 -> 1
HSETEX none FXX FIELDS 1 a 7 -> 0
HSETEX none FNX PX 5 FIELDS 1 a 7 ; HPTTL none FIELDS 1 a -> [5]
HSETEX none PXAT 1 FIELDS 1 a 7 -> 1
HSETEX none PXAT 1 FIELDS 1 a 7 ; EXISTS none -> 0
HPEXPIRE h 9 FIELDS 1 a ; HSETEX h KEEPTTL FIELDS 2 a 7 b 8 ; HPTTL h FIELDS 2 a b -> [9, -1]
HPEXPIRE h 9 FIELDS 1 a ; HSETEX h FIELDS 1 a 7 ; HPTTL h FIELDS 1 a -> [-1]
HPEXPIRE h 9 FIELDS 1 a ; HSET h a 7 ; HPTTL h FIELDS 1 a -> [-1]
HPEXPIRE h 9 FIELDS 1 a ; HINCRBY h a 7 ; HPTTL h FIELDS 1 a -> [9]
HPEXPIRE h 9 FIELDS 1 a ; HINCRBYFLOAT h a 0.5 ; HPTTL h FIELDS 1 a -> [9]
HPEXPIRE h 9 FIELDS 1 a ; COPY h k ; HPTTL k FIELDS 1 a -> [9]
HPEXPIRE h 9 FIELDS 1 a ; RENAME h k ; HPTTL k FIELDS 1 a -> [9]
HPEXPIRE h 9 FIELDS 1 a ; OBJECT ENCODING h -> b'listpackex'
HPEXPIRE h 9 FIELDS 1 a ; HPERSIST h FIELDS 1 a ; OBJECT ENCODING h -> b'listpack'
HPEXPIRE h 9 FIELDS 3 a b c ; TTL h -> -1
HPEXPIRE h 9 FIELDS 3 a b c ; PERSIST h -> 0
PEXPIRE h 50 ; HPEXPIRE h 9 FIELDS 3 a b c ; PTTL h -> 50
HPEXPIRE h 9 FIELDS 3 a b c ; PEXPIRE h 50 NX ; PTTL h -> 50
HPEXPIRE h 9 FIELDS 3 a b c ; PEXPIRE h 50 XX -> 0
PEXPIRE h 50 ; HPEXPIRE h 9 FIELDS 3 a b c ; PERSIST h ; PTTL h -> -1
PEXPIRE h 50 ; HPEXPIRE h 9 FIELDS 3 a b c ; HPERSIST h FIELDS 1 b ; PTTL h -> 50
HPEXPIRE h 9 FIELDS 3 a b c ; SET h v KEEPTTL ; PTTL h -> -1
"""


@pytest.mark.parametrize("line", REPLIES.strip().split("\n"))
def test_replies(store: KvStore, line: str) -> None:
    requests, _, reply = line.rpartition(" -> ")
    assert repr(ask(store, requests.replace(";", "|"), at_ms=1000)[-1]) == reply
    assert snapshot_slices(reload(store)) == snapshot_slices(store)


ERRORS = f"""
HEXPIRE h x FIELDS 1 a -> ERR value is not an integer or out of range
HEXPIRE h -1 FIELDS 1 a -> ERR invalid expire time, must be >= 0
HEXPIRE h 99999999999999 FIELDS 1 a -> ERR invalid expire time in 'hexpire' command
HEXPIRE h 5 NX XX FIELDS 1 a -> {MISSING}
HEXPIRE h 5 FIELD 1 a -> {MISSING}
HEXPIRE h 5 FIELDS 0 a -> ERR Parameter `numFields` should be greater than 0
HEXPIRE h 5 FIELDS 2 a -> {OTHER_COUNT}
HTTL h FIELDS 0 a -> ERR Number of fields must be a positive integer
HTTL h FIELDS 1 a b -> {OTHER_COUNT}
HTTL h X 1 a -> {MISSING}
HPERSIST h X 1 a -> {MISSING}
HGETDEL h FIELDS x a -> ERR Number of fields must be a positive integer
HGETEX h PERSIST 1 FIELDS 1 a -> {MISSING}
HGETEX h PXAT 1 1 -> {MISSING}
HGETEX h EX -1 FIELDS 1 a -> ERR invalid expire time, must be >= 0
HSETEX h NX FIELDS 1 a b -> ERR unknown argument: NX
HSETEX h FNX FXX FIELDS 1 a b -> ERR Only one of FXX or FNX arguments can be specified
HSETEX h EX 5 KEEPTTL FIELDS 1 a b -> ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments \
can be specified
HSETEX h KEEPTTL EX 5 FIELDS 1 a b -> ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments \
can be specified
HSETEX h FNX KEEPTTL EX -> ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified
HSETEX h FNX KEEPTTL FNX EX -> ERR Only one of FXX or FNX arguments can be specified
HSETEX h FXX 7 8 EX -> ERR unknown argument: 7
HSETEX h FXX FIELDS 1 EX -> ERR wrong number of arguments for 'hsetex' command
HSETEX h FIELDS 0 a b -> ERR invalid number of fields
HSETEX h FIELDS 2 a b c -> ERR wrong number of arguments for 'hsetex' command
HSETEX h FXX KEEPTTL FXX EX -> ERR Only one of FXX or FNX arguments can be specified
"""


@pytest.mark.parametrize("line", ERRORS.strip().split("\n"))
def test_errors(line: str) -> None:
    request, _, message = line.partition(" -> ")
    with pytest.raises(CommandError) as raised:
        parsed(request)
    assert raised.value.message == message


def test_errors_that_show_in_the_log(store: KvStore) -> None:
    far = (1 << 46) - 500
    for line, name in (
        (f"HPEXPIRE h {far} FIELDS 1 a", "hpexpire"),
        (f"HGETEX h PX {far} FIELDS 1 a", "hgetex"),
        (f"HSETEX h PX {far} FIELDS 1 a 1", "hsetex"),
    ):
        error = ErrorReply(f"ERR invalid expire time in '{name}' command")
        assert ask(store, line) == [error]
    ask(store, "SET s v")
    for line in ("HEXPIRE s 5 FIELDS 1 a", "HTTL s FIELDS 1 a", "HGETDEL s FIELDS 1 a"):
        (error,) = ask(store, line)
        assert error.message.startswith("WRONGTYPE")


# ---------------------------------------------------------------- the end of a field

LOOKS = """
HGET h a | HMGET h a b | HGETALL h | HKEYS h | HVALS h | HEXISTS h a | HLEN h | HSTRLEN h a
HSCAN h 0 | HRANDFIELD h 5 | HRANDFIELD h 5 WITHVALUES | SORT l BY *->a GET h->a | DUMP h
HTTL h FIELDS 2 a b | OBJECT ENCODING h | EXISTS h | TYPE h
"""


@pytest.mark.parametrize("look", LOOKS.strip().replace("\n", " | ").split(" | "))
@pytest.mark.parametrize("is_removed", [True, False])
def test_expired_field_is_invisible(look: str, *, is_removed: bool) -> None:
    """Also while others are being removed before it."""
    store, other = KvStore(), KvStore()
    backlog = 0 if is_removed else 2000
    for first in range(0, backlog, 1000):
        pairs = " ".join(f"{number} v" for number in range(first, first + 1000))
        apply(store, [parsed(f"HSETEX many PX 5 FIELDS 1000 {pairs}")])
    ask(store, "HSET many f v | HSET h a 1 b 2 | HPEXPIRE h 6 FIELDS 1 a | RPUSH l x")
    ask(other, "HSET h b 2 | RPUSH l x")
    apply(store, [], at_ms=6)
    apply(other, [], at_ms=6)
    held = store._keyspace.find(b"h")[0]
    assert held.at(0).size == (1 if is_removed else 2)
    seen, wanted = store.execute(parsed(look)), other.execute(parsed(look))
    if look.startswith("OBJECT") and not is_removed:
        wanted = b"listpackex"
    assert seen == wanted


def test_a_hash_is_gone_with_its_last_field(store: KvStore) -> None:
    ask(store, "HPEXPIRE h 5 FIELDS 2 a b | HPEXPIRE h 9 FIELDS 1 c")
    revision = store.revision
    assert store.status.next_deadline_ms == 1005
    ask(store, "HGETALL h", at_ms=1005)
    assert (store.revision, store.status.key_count, store.status.next_deadline_ms) == (
        revision + 1,
        1,
        1009,
    )
    assert ask(store, "EXISTS h | TYPE h | LPUSH h x", at_ms=1009) == [0, "none", 1]
    changes = [change[:3] for chunk in store.history.freeze() for change in chunk]
    assert changes[-3:] == [
        (revision + 1, PUT, b"h"),
        (revision + 2, EXPIRE, b"h"),
        (revision + 3, PUT, b"h"),
    ]


def test_writes_treat_expired_fields_as_missing() -> None:
    store = KvStore()
    fields = " ".join(f"{number} 5" for number in range(20_000))
    ask(store, f"HSETEX h PX 5 FIELDS 20000 {fields} | HSET h kept 1")
    results = ask(
        store,
        "HLEN h | HSET h 19999 1 | HINCRBY h 19998 1 | HSETEX h KEEPTTL FIELDS 1 19997 1 | "
        "HPTTL h FIELDS 4 19999 19998 19997 19996 | HDEL h 19996 | HSETNX h 19995 1 | HLEN h | "
        "HGETDEL h FIELDS 1 19994 | HPERSIST h FIELDS 1 19994 | HEXPIRE h 5 FIELDS 1 19994 | "
        "HDEL h kept 19999 19998 19997 19995 | EXISTS h",
        at_ms=7,
    )
    assert results == [1, 1, 1, 1, [-1, -1, -1, -2], 0, 1, 5, [None], [-2], [-2], 5, 0]


def test_fields_are_removed_in_slices() -> None:
    store = KvStore()
    for first in range(0, 4000, 1000):
        pairs = " ".join(f"{number} v" for number in range(first, first + 1000))
        apply(store, [parsed(f"HSETEX h PX {5 + first % 3} FIELDS 1000 {pairs}")])
    ask(store, "HSET h kept v")
    # An image has each former state as a whole.
    apply(store, [(int(Opcode.COMPACT), store.revision, 1, 1)])
    sizes, revisions = [], []
    while store.status.next_deadline_ms is not None:
        apply(store, [], at_ms=100)
        check_invariants(store)
        sizes.append(store._keyspace.find(b"h")[0].size)
        revisions.append(store.revision)
        assert store.execute(parsed("HLEN h")) == 1
        assert store.status.key_count == 1
        assert snapshot_slices(reload(store)) == snapshot_slices(store)
    assert sizes == [max(1, 4001 - EXPIRE_SLICE_KEYS * n) for n in range(1, len(sizes) + 1)]
    assert revisions == list(range(revisions[0], revisions[0] + len(sizes)))


def test_rollback_restores_field_ttls(store: KvStore) -> None:
    ask(store, "HPEXPIRE h 5 FIELDS 1 a | HPEXPIRE h 50 FIELDS 2 b c | HSETEX k EX 5 FIELDS 1 a b")
    before = snapshot_slices(store)
    keyspace = store._keyspace
    for line in (
        "HPERSIST h FIELDS 1 a", "HSET h a 1", "DEL h", "FLUSHALL", "RENAME h k",
        "COPY k h REPLACE",
        "HEXPIRE h 0 FIELDS 3 a b c", "SET h v", "HPEXPIRE h 70 FIELDS 1 a", "PEXPIRE h 70",
    ):  # fmt: skip
        command = parsed(line)
        revision = keyspace.revision
        keyspace.log_time_ms += 6
        keyspace.expire_due(99)
        store._handlers[command[0]](keyspace, command)
        keyspace.roll_back(revision)
        keyspace.log_time_ms -= 6
        check_invariants(store)
        assert snapshot_slices(store) == before


def test_a_transaction_changes_all_under_one_revision(store: KvStore) -> None:
    ask(store, "HPEXPIRE h 5 FIELDS 1 a")
    inner = [parsed("HSET h d 1"), parsed("HPEXPIRE h 9 FIELDS 1 b"), parsed("HGETALL h")]
    flat = [word for command in inner for word in (len(command), *command)]
    revision = store.revision
    (results,) = apply(store, [(int(Opcode.EXEC), 0, 3, *flat)], at_ms=1005)
    check_invariants(store)
    assert results[-1] == [b"b", b"2", b"c", b"3", b"d", b"1"]
    assert store.revision == revision + 2


# ---------------------------------------------------------------- DUMP and RESTORE


def test_a_dump_keeps_the_times(store: KvStore) -> None:
    ask(store, "HPEXPIRE h 5 FIELDS 1 a | HPEXPIRE h 70000 FIELDS 1 b")
    payload = store.execute(parsed("DUMP h"))
    command = PARSERS[b"RESTORE"]([b"RESTORE", b"k", b"0", payload], Limits())
    assert apply(store, [command]) == ["OK"]
    check_invariants(store)
    assert ask(store, "HPTTL k FIELDS 3 a b c | HGETALL k") == [
        [5, 70000, -1],
        [b"a", b"1", b"b", b"2", b"c", b"3"],
    ]
    late = KvStore()
    apply(late, [command], at_ms=1005)
    check_invariants(late)
    assert late.execute(parsed("HGETALL k")) == [b"b", b"2", b"c", b"3"]
    apply(late, [(*command[:1], b"j", *command[2:])], at_ms=10**9)
    assert late.execute(parsed("HGETALL j")) == [b"c", b"3"]


# ---------------------------------------------------------------- images


def golden_store() -> KvStore:
    """The store whose image is kept in the golden file; must not change."""
    store = KvStore()
    apply(store, [(int(Opcode.SET_LEVEL), 3)], at_ms=1000)
    for line in (
        "HSET some a 1 b 2 c 3 | HPEXPIRE some 500 FIELDS 1 b | HPEXPIRE some 5 FIELDS 1 c",
        "HSETEX all PX 70 FIELDS 2 a 1 b 2 | PEXPIRE all 90 | COPY all early | PEXPIRE early 60",
        "HSETEX gone PX 9 FIELDS 1 a 1 | DEL gone | HGETALL some",
    ):
        ask(store, line, at_ms=store.log_time_ms + 2)
    return store


def test_the_bytes_are_those_of_the_golden_file() -> None:
    golden = GOLDEN_FILE.read_bytes()
    assert released_bytes(golden_store()) == golden
    store = load_snapshot(golden)
    check_invariants(store)
    assert snapshot_slices(store) == snapshot_slices(golden_store())
    assert [store.execute(parsed(f"PTTL {key}")) for key in ("some", "all", "early")] == [
        -1,
        88,
        58,
    ]


@pytest.mark.parametrize(
    "items",
    [
        [b"a", b"1"],
        [b"a", b"1", -1],
        [b"a", b"1", b"2"],
        [b"a", 1, 2],
        [b"a", b"1", 2, b"a", b"1", 2],
        [b"a", b"1", 0],
    ],
    ids=["short", "negative", "text", "number", "twice", "immortal"],
)
def test_a_damaged_hash_is_refused(items: list[object]) -> None:
    with pytest.raises((ValueError, TypeError)):
        ExpiringHash.empty().extended(items).with_deadline(0)


# ---------------------------------------------------------------- against a model


class Model:
    """Hashes as plain dicts: field -> (value, deadline or 0); and deadlines of keys."""

    def __init__(self) -> None:
        self.now_ms = 0
        self.hashes: dict[str, dict[str, tuple[str, int]]] = {}
        self.deadlines: dict[str, int] = {}

    def advance(self, now_ms: int) -> None:
        self.now_ms = now_ms
        for key in list(self.hashes):
            if 0 < self.deadlines.get(key, 0) <= now_ms:
                self.hashes[key] = {}
            fields = self.hashes[key].items()
            self.put(key, {name: one for name, one in fields if not 0 < one[1] <= now_ms})

    def put(self, key: str, fields: dict[str, tuple[str, int]]) -> None:
        if fields:
            self.hashes[key] = fields
        else:
            self.hashes.pop(key, None)
            self.deadlines.pop(key, None)


def step(dice: random.Random, model: Model) -> str:
    """Change the model, and return the request that does the same."""
    key, other = dice.choice("hk"), dice.choice("hk")
    fields = dict(model.hashes.get(key, {}))
    chosen = dice.sample("abcde", dice.randint(1, 3))
    listed = f"FIELDS {len(chosen)} {' '.join(chosen)}"
    ttl = dice.choice([0, 1, 3, 9, 30])
    deadline = model.now_ms + ttl
    kind = dice.choice(
        [
            "set",
            "setex",
            "expire",
            "expire",
            "persist",
            "del",
            "copy",
            "rename",
            "pexpire",
            "kpersist",
            "getdel",
        ]
    )
    if kind in ("set", "setex"):
        pairs = " ".join(f"{name} {ttl}" for name in chosen)
        fields |= dict.fromkeys(chosen, (str(ttl), deadline if kind == "setex" else 0))
        request = f"HSET {key} {pairs}"
        if kind == "setex":
            request = f"HSETEX {key} PX {ttl} FIELDS {len(chosen)} {pairs}"
    elif kind in ("expire", "persist"):
        present = {name: fields[name][0] for name in chosen if name in fields}
        fields |= {name: (text, deadline * (kind == "expire")) for name, text in present.items()}
        request = (
            f"HPEXPIRE {key} {ttl} {listed}" if kind == "expire" else f"HPERSIST {key} {listed}"
        )
    elif kind in ("del", "getdel"):
        fields = {name: one for name, one in fields.items() if name not in chosen}
        request = f"HDEL {key} {' '.join(chosen)}" if kind == "del" else f"HGETDEL {key} {listed}"
    elif kind in ("copy", "rename") and key != other and fields:
        model.put(other, fields)
        model.deadlines[other] = model.deadlines.get(key, 0)
        if kind == "copy":
            return f"COPY {key} {other} REPLACE"
        fields, request = {}, f"RENAME {key} {other}"
    elif kind == "pexpire" and fields:
        model.deadlines[key] = deadline
        request = f"PEXPIRE {key} {ttl}"
    else:
        model.deadlines.pop(key, None)
        request = f"PERSIST {key}"
    model.put(key, fields)
    model.advance(model.now_ms)
    return request


@pytest.mark.long_except("0", "1", "2")
@pytest.mark.parametrize("seed", first_short(range(8)))
def test_field_expiry_matches_a_reference_model(seed: int) -> None:
    dice, model, store = random.Random(seed), Model(), KvStore()
    for number in range(400):
        model.advance(model.now_ms + dice.choice([0, 0, 1, 2, 10]))
        # The store removes what is due before the first of them.
        requests = [step(dice, model) for _ in range(dice.randint(1, 4))]
        ask(store, " | ".join(requests), at_ms=model.now_ms)
        for key in "hk":
            fields = model.hashes.get(key, {})
            found = store.execute(parsed(f"HGETALL {key}"))
            texts = map(bytes.decode, found)
            found = dict(zip(texts, texts, strict=True))
            assert found == {name: text for name, (text, _) in fields.items()}
            assert store.execute(parsed(f"EXISTS {key}")) == int(bool(fields))
            times = [fields[name][1] or -1 if name in fields else -2 for name in "abcde"]
            assert store.execute(parsed(f"HPEXPIRETIME {key} FIELDS 5 a b c d e")) == times
            deadline = model.deadlines.get(key, 0) or -1 if fields else -2
            assert store.execute(parsed(f"PEXPIRETIME {key}")) == deadline
        assert store.status.key_count == len(model.hashes)
        if number % 20 == 0:
            again = reload(store)
            check_invariants(again)
            assert snapshot_slices(again) == snapshot_slices(store)
            store = again


@pytest.mark.parametrize(("version", "repeated"), [(5, b"1"), (6, None)])
def test_hgetex_returns_a_deleted_field_once_from_version_6(store, version, repeated):
    apply(store, [(int(Opcode.SET_LEVEL), version)], at_ms=1000)
    assert ask(store, "HGETEX h PXAT 1 FIELDS 2 a a", at_ms=1000) == [[b"1", repeated]]
