"""A user reads no revision from before it had access, on any path."""

from __future__ import annotations

import pytest

from raftkv.kv.acl.users import EARLIER_MAX
from raftkv.server import dispatch
from tests.support.server.databases import LineClient, proxying_cluster

pytestmark = pytest.mark.usefixtures("cheap_passwords")

NEW = "ACL SETUSER new on >pw db=3 ~* +@all"


class Shared:
    """A cluster whose database 3 held the key `k` at the revision `old`."""

    def __init__(self):
        self.cluster = proxying_cluster()
        self.cluster["n2"].replica.can_read_by_index = True
        self.admin = LineClient(self.cluster, "SELECT 3", "SET k secret")
        self.old = self.revision

    @property
    def revision(self):
        return self.cluster["n1"].replica.store.revision

    def run(self, *lines):
        for line in lines:
            assert not isinstance(self.admin.ask(line), str)
        return self.revision

    def user(self, *lines, node="n1"):
        return LineClient(self.cluster, "AUTH new pw", "SELECT 3", *lines, node=node)


@pytest.fixture
def shared():
    return Shared()


def compacted(revision, oldest):
    return f"ERR revision {revision} is compacted; the oldest available is {oldest}"


def assert_floor(client, floor):
    below = floor - 1
    for read in ("KV GET k REV {}", "KV RANGE PREFIX k REV {}", "KV RANGE k l REV {} COUNT"):
        assert client.ask(read.format(below)) == compacted(below, floor)
        assert not isinstance(client.ask(read.format(floor)), str)
    for watch in ("KV WATCH KEY k FROM {}", "KV WATCH PREFIX k FROM {} PREV"):
        assert client.ask(watch.format(floor)) == compacted(floor, floor + 1)
    assert client.all(f"KV WATCH KEY k FROM {floor + 1} PREV")[0][-1] == floor


@pytest.mark.parametrize(
    ("node", "level"),
    [("n1", "linearizable"), ("n1", "stale"), ("n2", "linearizable"), ("n2", "stale")],
)
def test_a_successor_reads_nothing_of_the_past(shared, node, level):
    floor = shared.run("DEL k", NEW)
    client = shared.user(node=node)
    assert client.ask(f"RAFT READS {level}") == b"OK"
    assert_floor(client, floor)
    assert shared.admin.ask(f"KV GET k REV {shared.old}")[1] == b"secret"


def test_the_leader_checks_a_forwarded_read(shared, monkeypatch):
    floor = shared.run("DEL k", NEW)
    client = shared.user(node="n2")
    shared.cluster["n2"].replica.can_read_by_index = False
    # The follower asks first, and knows of no floor.
    checks = iter((lambda *_: 0, dispatch.oldest_readable))
    monkeypatch.setattr(dispatch, "oldest_readable", lambda *args: next(checks)(*args))
    assert client.ask(f"KV GET k REV {shared.old}") == compacted(shared.old, floor)


@pytest.mark.parametrize(
    ("before", "grant"),
    [
        ("on >pw db=4 ~* +@all", "db=3,4"),
        ("on >pw db=4 ~* +@all", "alldbs"),
        ("on >pw db=4 ~* +@all", "'(db=3 ~k* +@all)'"),
        ("on >pw db=3 ~a* +@all", "~k*"),
        ("on >pw db=3 %W~* +@all", "%R~k*"),
        ("on >pw db=3 ~* +select", "+@all"),
        ("off >pw db=3 ~* +@all", "on"),
        ("reset", "on >pw ~* &* +@all"),
    ],
)
def test_every_kind_of_grant_sets_a_floor(shared, before, grant):
    floor = shared.run(f"ACL SETUSER new {before}", "DEL k", f"ACL SETUSER new {grant}")
    assert_floor(shared.user(), floor)


@pytest.mark.parametrize("away", ["ACL SETUSER new db=4", "ACL SETUSER new off", "ACL DELUSER new"])
def test_access_that_returns_does_not_cover_the_time_between(shared, away):
    floor = shared.run(NEW, "SET k own", away, "SET k secret", "DEL k", NEW)
    assert_floor(shared.user(), floor)


@pytest.mark.parametrize(
    "change",
    [">next", "resetpass >pw", "&news", "reset on >pw db=3 ~* +@all", "db=3,4", "resetkeys ~k*"],
)
def test_other_changes_leave_the_floor(shared, change):
    floor = shared.run("DEL k", NEW)
    shared.run("SET other 1", f"ACL SETUSER new {change}", "SET other 2")
    assert_floor(shared.user(), floor)


def test_a_watch_runs_and_resumes_while_access_grows(shared):
    shared.run("ACL SETUSER new on >pw db=3 ~k* +@all")
    running, start = shared.user("HELLO 3", "KV WATCH PREFIX k"), shared.revision
    grown = shared.run("SET k 1", "SET a secret", "DEL a", "ACL SETUSER new ~* db=3,4")
    shared.run("SET k 2")
    resumed = shared.user("HELLO 3")
    pushes = resumed.all(f"KV WATCH PREFIX k FROM {start + 1}")[1:] + resumed.told()
    assert [push[3] for push in pushes] == [start + 1, grown + 1]
    assert running.told() == pushes
    assert resumed.ask(f"KV WATCH PREFIX '' FROM {start + 1}") == compacted(start + 1, grown + 1)


def test_a_watch_ends_if_its_node_has_skipped_a_time_without_access(shared, monkeypatch):
    shared.run(NEW)
    client, service = (
        shared.user("HELLO 3", "KV WATCH KEY k", node="n2"),
        shared.cluster["n2"].service,
    )
    with monkeypatch.context() as lagging:
        lagging.setattr(service.accounts, "follow", lambda: None)
        lagging.setattr(service.push.watches, "turn", lambda: None)
        shared.run("ACL SETUSER new db=4", "SET k secret", "DEL k", NEW)
    shared.run("SET k own")
    assert b"secret" not in client.client.transport.written
    assert client.client.transport.closed


def test_many_changes_keep_a_bounded_record_and_reveal_nothing(shared):
    shared.run("DEL k", NEW)
    revisions = [
        shared.run(f"SET other {number}", f"ACL SETUSER new db=3,{number + 4}")
        for number in range(3 * EARLIER_MAX)
    ]
    assert len(shared.cluster["n1"].replica.store.users.by_name[b"new"].earlier) == EARLIER_MAX
    assert_floor(shared.user(), revisions[-EARLIER_MAX])


def test_since_names_no_field_that_was_deleted_before(shared):
    since = shared.run("DEL k", "HSET k kept 1 secret 2 " + " ".join(f"f{n} v" for n in range(300)))
    modified = shared.run("HDEL k secret")
    assert shared.admin.ask(f"KV GET k SINCE {since}")[:2] == [b"changed", [b"secret", None]]
    shared.run("SET other 1", NEW)
    client = shared.user()
    assert client.ask(f"KV GET k SINCE {since}") == client.ask("KV GET k")
    assert client.ask(f"KV GET k SINCE {modified}")[:2] == [b"changed", []]


@pytest.mark.parametrize("read", ["KV GET k REV 1", "KV RANGE k l REV 1", "KV WATCH KEY k FROM 1"])
def test_no_wrapper_reads_the_past(shared, read):
    shared.run("DEL k", NEW)
    client, words = shared.user(), read.split()
    session = client.ask("KV SESSION OPEN")
    inside = f"1 {len(words)} {read}"
    for lines in (
        ["MULTI", read, "EXEC"],
        [f"KV EXEC 0 {inside}"],
        [f"KV TXN 0 {inside} 0"],
        [f"KV ONCE {session} 1 1 {read}"],
        [f"EVAL 'return redis.call(unpack(ARGV))' 0 {read}"],
        [f"EVAL_RO 'return redis.call(unpack(ARGV))' 0 {read}"],
        [f"RAFT ON n2 {read}"],
        ["SET other 1", read],
    ):
        assert isinstance(client.all(*lines)[-1], str), lines
