"""Every way to what one may not have, made from the catalogue: refused, counted and logged.

A command that is added is here by itself, with the request that `test_command_table` has for it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import pytest

from raftkv.kv.acl.key_flags import key_uses
from raftkv.kv.acl.requests import CHANNELS, WITHOUT_LOGIN, read_ranges
from raftkv.kv.catalog.key_specs import name_of
from raftkv.server.command_table import CommandSpec, Kind
from tests.support.cluster.wire import encode
from tests.support.server.admin_port import ELSEWHERE, AdminPort, run
from tests.support.server.command_table import TABLE, request_for
from tests.support.server.harness import FrontEnds, Node

pytestmark = pytest.mark.usefixtures("cheap_passwords")

KEY: Final = "NOPERM this user has no permissions to access one of the keys used as arguments"
CHANNEL: Final = KEY.replace("keys", "channels")
BY_SCRIPT: Final = (
    "ERR The user executing the script can't access at least one of the keys mentioned in the "
    "command arguments"
)
ABORTED: Final = "EXECABORT Transaction discarded because of previous errors."
NOAUTH: Final = "NOAUTH Authentication required."
WRONG: Final = "WRONGPASS invalid username-password pair or user is disabled."
COMMANDS: Final = [spec for spec in TABLE.all() if not spec.subcommands]
COUNTERS: Final = ("denied_logins", "denied_commands", "denied_keys", "denied_channels")


def foreign(spec: CommandSpec) -> Iterator[tuple[str, list[bytes]]]:
    """Well-formed requests of a command that name a key or channel of somebody else."""
    for words in request_for(spec):
        name = name_of(words)
        if name in CHANNELS:
            yield CHANNEL, words
        elif [*key_uses(name, words)] or [*read_ranges(name, words)]:
            yield KEY, words


REQUESTS: Final = [
    pytest.param(error, words, id=b" ".join(words).decode("latin-1")[:60])
    for spec in COMMANDS
    for error, words in foreign(spec)
]
OF_SCRIPTS: Final = [
    pytest.param(words, id=b" ".join(words).decode("latin-1")[:60])
    for spec in COMMANDS
    if spec.kind in (Kind.READ, Kind.WRITE, Kind.SLICED, Kind.ALONE, Kind.BLOCKING)
    and "noscript" not in spec.flags
    and not spec.name.startswith("kv|")
    for error, words in foreign(spec)
    if error is KEY
]


def test_request_samples_have_over_a_hundred_cases_each() -> None:
    assert len(REQUESTS) > 150
    assert len(OF_SCRIPTS) > 100


@pytest.fixture(scope="module")
def cluster() -> FrontEnds:
    """Three nodes, and a user who owns nothing but `mine:*`."""
    cluster = FrontEnds(on_follower="proxy")
    cluster["n2"].replica.can_read_by_index = True
    admin = cluster["n1"].client()
    rules = "on >pw ~mine:* &mine:* +@all -flushall"
    assert admin.ask(f"ACL SETUSER ann {rules}") == b"OK"
    cluster.turn()
    return cluster


def ask(cluster: FrontEnds, client: Any, *requests: list[bytes]) -> list[Any]:
    for words in requests:
        written = len(client.transport.written)
        client.send(encode(*words))
        for _ in "123":
            if len(client.transport.written) == written:
                cluster.turn()
                client.node.replica.answer_indexed()
    replies: list[Any] = client.replies()
    return replies


@pytest.fixture(scope="module")
def ann(cluster: FrontEnds) -> dict[str, Any]:
    """A client of that user on the leader and on another node."""
    clients = {name: cluster[name].client() for name in ("n1", "n2")}
    for client in clients.values():
        assert ask(cluster, client, [b"AUTH", b"ann", b"pw"]) == [b"OK"]
    return clients


def counted(node: Node) -> list[int]:
    return [getattr(node.service.statistics, name) for name in COUNTERS]


def newest(node: Node) -> tuple[str, str, bytes]:
    entry = node.service.context.denials.entries[0]
    return entry.reason, entry.context, entry.user


@pytest.mark.parametrize(("error", "words"), REQUESTS)
def test_forbidden_keys_and_channels_are_denied_and_logged(
    error: str, words: list[bytes], cluster: FrontEnds, ann: dict[str, Any]
) -> None:
    """Directly, between MULTI and EXEC, and through a node that does not lead."""
    index = COUNTERS.index("denied_keys" if error is KEY else "denied_channels")
    reason = "key" if error is KEY else "channel"
    for name, client in ann.items():
        node = cluster[name]
        before = counted(node)
        assert ask(cluster, client, words) == [error]
        assert newest(node) == (reason, "toplevel", b"ann")
        assert ask(cluster, client, [b"MULTI"], words, [b"EXEC"]) == [b"OK", error, ABORTED]
        assert newest(node) == (reason, "multi", b"ann")
        after = counted(node)
        assert after[index] == before[index] + 2


@pytest.mark.parametrize("words", OF_SCRIPTS)
def test_forbidden_keys_are_denied_and_logged_in_scripts(
    words: list[bytes], cluster: FrontEnds, ann: dict[str, Any]
) -> None:
    node, client = cluster["n1"], ann["n1"]
    before = counted(node)
    script = b"return redis.pcall(unpack(ARGV))"
    for head in ([b"EVAL"], [b"KV", b"EVAL", b"2", b"EVAL"]):
        assert ask(cluster, client, [*head, script, b"0", *words]) == [BY_SCRIPT]
    assert newest(node) == ("key", "lua", b"ann")
    assert counted(node)[2] == before[2] + 2


@pytest.fixture(scope="module")
def closed() -> FrontEnds:
    """Three nodes that want a password."""
    cluster = FrontEnds(on_follower="proxy")
    cluster["n2"].replica.can_read_by_index = True
    assert cluster["n1"].client().ask("ACL SETUSER default >pw") == b"OK"
    cluster.turn()
    return cluster


@pytest.mark.parametrize("spec", COMMANDS, ids=lambda spec: spec.name)
def test_commands_before_login_get_noauth(spec: CommandSpec, closed: FrontEnds) -> None:
    for name in ("n1", "n2"):
        client = closed[name].client()
        for words in request_for(spec):
            if name_of(words) not in WITHOUT_LOGIN:
                assert ask(closed, client, words) == [NOAUTH]
        client.lose()


@pytest.mark.parametrize("name", ["n1", "n2"])
@pytest.mark.parametrize(
    "words",
    [
        [b"AUTH", b""],
        [b"AUTH", b"wrong"],
        [b"AUTH", b"PW"],
        [b"AUTH", b"pw "],
        [b"AUTH", b"default", b""],
        [b"AUTH", b"default", b"wrong"],
        [b"AUTH", b"nobody", b"pw"],
        [b"AUTH", b"", b"pw"],
        [b"AUTH", b"Default", b"pw"],
        [b"HELLO", b"3", b"AUTH", b"default", b"wrong"],
        [b"HELLO", b"2", b"AUTH", b"nobody", b""],
        [b"HELLO", b"3", b"SETNAME", b"me", b"AUTH", b"default", b""],
    ],
    ids=lambda words: b" ".join(words).decode(),
)
def test_wrong_passwords(words: list[bytes], name: str, closed: FrontEnds) -> None:
    node = closed[name]
    client, before = node.client(), counted(node)
    assert ask(closed, client, words) == [WRONG]
    assert ask(closed, client, [b"PING"]) == [NOAUTH]
    assert counted(node)[0] == before[0] + 1
    assert newest(node)[:2] == ("auth", "toplevel")
    assert client.connection.settings.name == b""
    client.lose()


OWN: Final = {"see_status": "401", "see_live": "needed", "act": NOAUTH}
REFUSED: Final = {
    "see_status": "401 Wrong user or password.",
    "see_live": "Wrong user or password.",
    "act": WRONG,
}
NO_RIGHT: Final = {
    "see_status": "403 This user may not see the cluster",
    "see_live": "This user may not see the cluster",
    "act": "NOPERM this user has no permissions to run the 'raft|status' command",
}
BROWSER: Final = {"Accept-Language": "en"}


@pytest.fixture
def behind_the_admin_port() -> Node:
    """A node with passwords, and a user who may do everything but see the cluster."""
    node = Node()
    admin = node.client()
    assert admin.ask("ACL SETUSER ann on >pw ~* &* +@all -raft") == b"OK"
    assert admin.ask("ACL SETUSER default >pw") == b"OK"
    admin.lose()
    return node


@pytest.mark.parametrize("way", ["see_status", "see_live", "act"])
@pytest.mark.parametrize(
    ("login", "answers", "entry"),
    [
        ((), OWN, None),
        (("default", "wrong"), REFUSED, ("auth", "default")),
        (("default", ""), REFUSED, ("auth", "default")),
        (("default", "PW"), REFUSED, ("auth", "default")),
        (("nobody", "pw"), REFUSED, ("auth", "nobody")),
        (("ann", "pw"), NO_RIGHT, ("command", "ann")),
    ],
    ids=str,
)
def test_admin_port_denials_are_counted_and_in_the_acl_log(
    way: str,
    login: tuple[str, ...],
    answers: dict[str, str],
    entry: tuple[str, str] | None,
    behind_the_admin_port: Node,
) -> None:
    """Refused in the form of each way; counted and in ACL LOG as at the client port."""
    node = behind_the_admin_port
    before = counted(node)

    async def scenario(port: AdminPort) -> None:
        assert (await getattr(port, way)(*login)).startswith(answers[way])

    run(node, scenario)
    expected = list(before)
    if entry is not None:
        reason, user = entry
        expected[COUNTERS.index(f"denied_{'logins' if reason == 'auth' else 'commands'}")] += 1
        assert newest(node) == (reason, "toplevel", user.encode())
        assert b"addr=127.0.0.1:" in node.service.context.denials.entries[0].client
    assert counted(node) == expected


@pytest.mark.parametrize("is_open", [False, True])
@pytest.mark.parametrize(
    ("way", "headers", "answer"),
    [
        ("see_status", {**BROWSER, "Host": "evil.example.com"}, "403"),
        ("see_live", {"Host": "evil.example.com"}, "403"),
        ("see_live", {"Origin": "http://evil.example.com"}, "403"),
        ("see_live", {"Origin": "null"}, "403"),
        ("act", {"Host": "evil.example.com"}, "403"),
        ("act", {"Origin": "http://evil.example.com"}, "403"),
        ("act", {"Origin": "null"}, "403"),
        ("act", ELSEWHERE, "1008 The cluster has no password"),
    ],
    ids=str,
)
def test_admin_port_refuses_and_logs_cross_site_requests(
    way: str, headers: dict[str, str], answer: str, is_open: bool, behind_the_admin_port: Node
) -> None:
    """Refused with a right password, too, and in the log."""
    node = Node() if is_open else behind_the_admin_port
    login = () if is_open else ("default", "pw")

    async def scenario(port: AdminPort) -> None:
        given = await getattr(port, way)(*login, **headers)
        if headers is ELSEWHERE and not is_open:
            assert given == "seen"
            return
        assert given.startswith(answer)
        assert "admin_refused" in [name for name, _ in node.observer.events]

    run(node, scenario)
