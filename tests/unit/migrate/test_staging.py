"""An import publishes a staged value whole or not at all, whatever happens between its steps."""

from __future__ import annotations

import io
import itertools
import json
from collections.abc import Callable, Iterator

import pytest

from raftkv import Client
from raftkv.errors import CommandError, RaftKvError
from raftkv.migrate import jsonl, redis_importer
from raftkv.migrate.importer import Importer
from raftkv.migrate.jsonl import staging_key
from raftkv.migrate.redis_records import LeftOut, Record
from raftkv.migrate.staging import Staging

FAR_MS = 1 << 44
STAGES = (staging_key(b"k"), staging_key(b"k", beside=True))
ELEMENTS = {
    "list": list("abcdef"),
    "set": list("abcdef"),
    "hash": [[one, "v"] for one in "abcdef"],
    "zset": [[one, 1] for one in "abcdef"],
    "stream": [["XADD", f"{number}-0", "f", "v"] for number in range(1, 7)],
}
RULES = {"all": "+@all", "plain": "+@all -@kv -@transaction -restore"}


class Disturbed:
    """Stands between an importer and its client, and acts before some of the requests."""

    def __init__(self, client: Client[bytes], act: Callable[[int], object]) -> None:
        self._client, self._act, self.sent = client, act, 0
        self._queued: list[tuple[bytes, ...]] = []

    def __getattr__(self, name: str) -> object:
        return getattr(self._client, name)

    def pipeline(self) -> Disturbed:
        return self

    def command(self, *args: bytes) -> None:
        self._queued.append(args)

    def execute(self, *args: bytes, raise_first: bool = True) -> object:
        if args:
            return self._client.execute(*args)
        replies, queued, self._queued = [], self._queued, []
        for one in queued:
            self._act(self.sent)
            self.sent += 1
            replies += self._client.pipeline().command(*one).execute(raise_first=False)
        return replies


class OneRecord:
    def __init__(self, record: Record) -> None:
        self.left_out, self.libraries, self._record = LeftOut(), [], record
        self.indexes = None

    def groups(self) -> Iterator[tuple[int, list[Record]]]:
        yield 0, [self._record]


class Pipe(io.BytesIO):
    def seekable(self) -> bool:
        return False


def lines_of(kind: str, size: int = 2, **last: object) -> list[dict[str, object]]:
    elements = ELEMENTS[kind]
    lines = [
        {"key": "k", "type": kind, "value": elements[at : at + size], "part": number, "more": True}
        for number, at in enumerate(range(0, len(elements), size))
    ]
    lines[-1] |= {"more": False, **last}
    return lines


def imported(client, lines, file=Pipe) -> Importer:
    text = "".join(json.dumps(line) + "\n" for line in lines)
    importer = Importer(lambda _: client, file(text.encode()))
    importer.run()
    return importer


def state_of(client: Client[bytes]) -> tuple[bytes, int]:
    return client.execute("DUMP", "k"), client.pexpiretime("k")


@pytest.fixture(params=RULES)
def user(request, address, client):
    """The client of a user with or without transactions."""
    client.execute("ACL", "SETUSER", "u", "reset", "on", ">pw", "~*", *RULES[request.param].split())
    with Client(address, user="u", password="pw", exactly_once=False) as made:
        yield made


def check_each_moment(client, user, run, act) -> None:
    """Disturb an import before each of its requests in turn."""
    client.set("k", "old")
    old = state_of(client)
    run(user)
    new = state_of(client)
    for moment in itertools.count():
        client.flushall()
        client.set("k", "old")
        disturbed = Disturbed(user, lambda sent, moment=moment: sent == moment and act())
        try:
            is_done = not run(disturbed).left_out.is_incomplete
        except RaftKvError:
            is_done = False
        assert state_of(client) == (new if is_done else old), moment
        if disturbed.sent <= moment:
            assert (is_done, client.keys()) == (True, [b"k"])
            return


@pytest.mark.parametrize("kind", ELEMENTS)
@pytest.mark.parametrize(("size", "deadline"), [(2, 0), (2, FAR_MS), (6, 0), (6, FAR_MS)])
def test_json_lines_survive_the_loss_of_the_staging_key(client, user, kind, size, deadline):
    lines = lines_of(kind, size, expires_at_ms=deadline)
    check_each_moment(
        client, user, lambda one: imported(one, lines), lambda: client.delete(*STAGES)
    )


def test_a_string_with_a_deadline_survives_the_loss_of_the_staging_key(client, user):
    lines = [{"key": "k", "type": "string", "value": "new", "expires_at_ms": FAR_MS}]
    check_each_moment(
        client, user, lambda one: imported(one, lines), lambda: client.delete(*STAGES)
    )


@pytest.mark.parametrize("kind", ELEMENTS)
def test_records_survive_the_loss_of_the_staging_key(client, user, kind, monkeypatch):
    monkeypatch.setattr(redis_importer, "_WHOLE_BYTES_MAX", {})
    monkeypatch.setattr(redis_importer, "_WHOLE_BYTES_MAX_DEFAULT", 0)
    monkeypatch.setattr(jsonl, "PART_ELEMENTS", 2)
    client.execute("ACL", "SETUSER", "u", "+restore")
    imported(client, lines_of(kind))
    record = Record(b"k", client.execute("DUMP", "k")[:-10], 0)

    def run(one):
        importer = redis_importer.RedisImporter(lambda _: one, OneRecord(record))
        importer.run()
        assert importer.counts.keys == 1
        return importer

    check_each_moment(client, user, run, lambda: client.delete(*STAGES))


def test_a_file_is_read_again_to_stage_a_lost_value_beside_its_key(client, user):
    disturbed = Disturbed(user, lambda _: client.delete(STAGES[0]))
    before = {"key": "a", "type": "string", "value": "v"}
    importer = imported(disturbed, [before, *lines_of("list"), before | {"key": "z"}], io.BytesIO)
    assert (importer.counts.keys, importer.left_out.is_incomplete) == (3, False)
    assert (sorted(client.keys()), client.llen("k")) == ([b"a", b"k", b"z"], 6)


def test_the_parts_of_two_imports_are_not_mixed(client):
    def begin_another():
        client.delete(STAGES[0])
        client.rpush(STAGES[0], "foreign", "parts")

    lines = lines_of("list")
    check_each_moment(client, client, lambda one: imported(one, lines), begin_another)


@pytest.mark.parametrize(
    "lines",
    [
        [{"key": "k", "type": "stream", "value": [["XADD", "2-0", "f", "v"]] * 2}],
        [*lines_of("stream")[:2], lines_of("stream")[2] | {"value": [["XADD", "1-0", "f", "v"]]}],
        lines_of("hash", 6, fields_expire_at_ms=[["a", 1 << 60]]),
        lines_of("set", 6, expires_at_ms=1 << 70),
        lines_of("set", expires_at_ms=1 << 70),
    ],
)
def test_a_value_with_a_refused_part_replaces_nothing(client, user, lines):
    client.set("k", "old")
    with pytest.raises(RaftKvError, match="cannot import key b'k'"):
        imported(user, lines)
    assert (client.keys(), client.type("k")) == ([b"k"], "string")


def test_a_hash_whose_first_fields_have_expired_gets_the_others(client, user):
    lines = lines_of("hash")
    lines[0]["fields_expire_at_ms"] = [["a", 1000], ["b", 1000]]
    assert imported(user, lines).counts.keys == 1
    assert (sorted(client.hgetall("k")), client.pttl("k")) == ([b"c", b"d", b"e", b"f"], -1)
    for line in lines:
        line["fields_expire_at_ms"] = [[field, 1000] for field, _ in line["value"]]
    assert (imported(user, lines).counts.expired, client.keys()) == (1, [])


def written(client, commands, staging=None) -> tuple[list[object], int]:
    """Return the replies of `Staging.write`, and the number of requests that it took."""
    counted = Disturbed(client, lambda _: None)
    replies = (staging or Staging(keep_existing=False)).write(counted, commands)
    return [one if isinstance(one, bytes | int) else type(one) for one in replies], counted.sent


def sets_of(*keys: bytes) -> list[tuple[bytes, ...]]:
    return [(b"SET", key, b"%d" % number) for number, key in enumerate(keys)]


def test_plain_strings_share_one_request(client):
    client.set("a", "old", ex=100)
    first, *later = sets_of(b"a", b"b", b"a")
    assert written(client, [first, (b"RPUSH", b"l", b"x"), *later]) == ([b"OK", 1, b"OK", b"OK"], 2)
    assert (client.mget("a", "b"), client.execute("TTL", "a")) == ([b"2", b"1"], -1)


def test_a_plain_string_does_not_overtake_another_write_of_its_key(client):
    written(client, [*sets_of(b"a", b"b"), (b"SET", b"a", b"last", b"PXAT", b"%d" % FAR_MS)])
    assert client.get("a") == b"last"


def test_one_refused_string_does_not_keep_out_the_others(client):
    replies, _ = written(client, sets_of(b"a", bytes(1 << 17), b"b"))
    assert (replies, client.mget("a", "b")) == ([b"OK", CommandError, b"OK"], [b"0", b"2"])


def test_a_user_without_mset_is_refused_only_once(address, client):
    client.execute("ACL", "SETUSER", "u", "reset", "on", ">pw", "~*", "+@all", "-mset")
    staging = Staging(keep_existing=False)
    with Client(address, user="u", password="pw") as user:
        for count in (3, 2):
            assert written(user, sets_of(b"a", b"b"), staging) == ([b"OK", b"OK"], count)


@pytest.mark.parametrize(
    ("kind", "value", "requests"),
    [
        ("list", ["a", "", "a", "7"], 1),
        ("set", ["b", "a"], 1),
        ("hash", [["f", "1"], ["g", "x" * 20_000]], 1),
        ("zset", [["a", "inf"], ["b", -0.0], ["c", 1e300], ["d", "-inf"], ["e", 3]], 1),
        ("hash", [["f", "1"], ["f", "2"]], 3),
    ],
)
def test_a_small_collection_takes_one_request_and_equals_a_staged_one(
    address, client, kind, value, requests
):
    lines = [{"key": "k", "type": kind, "value": value}]
    client.execute("ACL", "SETUSER", "u", "reset", "on", ">pw", "~*", "+@all", "-restore")
    with Client(address, user="u", password="pw") as user:
        imported(user, lines)
    staged = state_of(client)
    client.set("k", "old")
    counted = Disturbed(client, lambda _: None)
    assert (imported(counted, lines).counts.keys, state_of(client)) == (1, staged)
    assert counted.sent <= requests
