"""A follower lists the long command of its leader, and reports truly whether it was stopped."""

import pytest
from msgspec.structs import replace

from raftkv.kv.catalog.opcodes import Opcode
from raftkv.server.auth.provisional import UNCONFIRMED
from raftkv.server.clients.settings import UnconfirmedLogin
from raftkv.server.diagnostics import long_commands
from raftkv.server.diagnostics.long_commands import LongCommand, digest_of_users, encode_report
from raftkv.server.diagnostics.running_request import Description, RunningRequest, Sender
from raftkv.types.peer_frames import PEER_LONG_COMMAND
from tests.support.repo import GOLDEN
from tests.support.server.harness import Node

pytestmark = pytest.mark.usefixtures("cheap_passwords")

REQUEST = Description(b"SORT", b"jobs", True, 3, Sender(b"app", "10.0.0.7:5000", b"report"))
REPORT = LongCommand("0a1b2c3d", "running", 12_000, 0, bytes(range(16)), bytes(32), REQUEST)
KILL = f"RAFT KILL {REPORT.id}"


@pytest.fixture
def node():
    node = Node(leader="n2")
    node.sent = []
    node.service.peers.long_commands.send_urgent = lambda _, data: node.sent.append(data)
    report(node)
    return node


def report(node, **changes):
    node.listener.received("n2", PEER_LONG_COMMAND, encode_report(replace(REPORT, **changes)))
    node.service.turn_ended()


def set_user(node, rules):
    node.shared.apply([(int(Opcode.ACL_SETUSER), b"ann", *rules.encode().split())])
    node.service.turn_ended()


def user(node, rules, unconfirmed=None):
    set_user(node, f"on nopass {rules}")
    client, accounts = node.client(), node.service.accounts
    accounts.log_in(client.connection.settings, b"ann", accounts.find(b"ann").number, unconfirmed)
    return client


def test_the_frame_is_that_of_the_golden_file():
    assert encode_report(REPORT).hex() in (GOLDEN / "peer-long-command-v6.txt").read_text().split()


@pytest.mark.parametrize(
    ("state", "reply"), [("stopped", b"OK"), ("ended", long_commands.HAS_ENDED)]
)
def test_only_the_busy_node_decides_the_reply(node, state, reply):
    client = node.client()
    client.send(KILL)
    report(node)
    assert (client.replies(), node.sent) == ([], [b"raftkv-stop\0" + REPORT.token])
    report(node, state=state)
    assert client.replies() == [reply]
    assert client.ask("RAFT BUSY") == []


def test_a_silent_node_is_no_longer_busy_and_the_outcome_is_unknown(node):
    client = node.client()
    client.send(KILL)
    node.wait(long_commands.STOP_WAIT_MS)
    assert client.replies()[0].startswith("UNKNOWN n2 has not confirmed")
    assert node.client().ask("RAFT BUSY") == []


@pytest.mark.parametrize("change", [{"state": "applying"}, {"id": "next"}])
def test_an_entry_or_the_next_command_is_not_stopped(node, change):
    report(node, **change)
    assert node.client().ask(KILL).startswith("ERR not stopped")
    assert not node.sent


def test_a_transaction_cannot_stop_a_command(node):
    client = node.client_after("MULTI")
    assert client.ask(KILL).startswith("ERR")


@pytest.mark.parametrize("rules", ["+@all -@admin", "+@all -script|kill -slowlog"])
@pytest.mark.parametrize("line", ["RAFT BUSY", KILL])
def test_other_users_are_refused(node, rules, line):
    assert user(node, f"~* {rules}").ask(line).startswith("NOPERM")


@pytest.mark.parametrize("unconfirmed", [None, UnconfirmedLogin(b"any")])
@pytest.mark.parametrize(("keys", "shown"), [("~jobs", b"jobs"), ("%W~* ~a", b"(redacted)")])
def test_the_key_is_shown_only_to_its_readers(node, keys, shown, unconfirmed):
    client = user(node, f"+@all {keys}", unconfirmed)
    report(node, users=digest_of_users(node.service.accounts.users))
    (row,) = client.ask("RAFT BUSY")
    assert row[row.index(b"key") + 1] == shown
    assert REPORT.token not in row


@pytest.mark.parametrize("revocation", ["", "resetpass"])
def test_a_provisional_login_needs_the_leaders_users_and_a_valid_password(node, revocation):
    client = user(node, "+@all ~*", UnconfirmedLogin(b"any"))
    if revocation:
        set_user(node, revocation)
        report(node, users=digest_of_users(node.service.accounts.users))
    assert client.ask("RAFT BUSY") == client.ask(KILL) == UNCONFIRMED.message


def test_a_provisional_login_of_a_disabled_user_is_closed(node):
    client = user(node, "+@all ~*", UnconfirmedLogin(b"any"))
    set_user(node, "off")
    node.service.turn_ended()
    assert client.transport.closed


@pytest.mark.parametrize(
    ("line", "command", "key"),
    [
        (b"KV ONCE 1 2 1 set k secret", b"SET", b"k"),
        (b"ACL SETUSER ann >secret", b"ACL SETUSER", b""),
        (b"FCALL report 1 k secret", b"FCALL report", b"k"),
        (b"SORT " + b"k" * 130, b"SORT", b"k" * 128 + b"... (2 more bytes)"),
    ],
)
def test_a_description_has_no_value(line, command, key):
    described = RunningRequest(line.split(), 0, Sender()).describe()
    assert described == Description(command, key, len(key) <= 128)
