"""Every command, and every setting of a connection, has a decided fate in a failover."""

import pytest

from raftkv.kv.catalog.opcodes import ONCE_OPCODES, Opcode
from raftkv.kv.catalog.table import ROWS
from raftkv.server.clients.settings import ConnectionSettings
from raftkv.server.commands.registry import standard_commands
from raftkv.server.resume.batching import Handling, cut_batch, handling_of
from raftkv.server.resume.connection_state import COPIED

HANDLINGS = {
    spec.name: handling_of(spec, [b""])
    for spec in standard_commands().all()
    if not spec.subcommands
}
RELAYED = """
    subscribe unsubscribe psubscribe punsubscribe ssubscribe sunsubscribe monitor
    kv|watch kv|unwatch kv|progress kv|once kv|outcome kv|session
    client|reply client|tracking client|kill client|unblock
    client|pause client|unpause script|kill script|debug function|kill
    acl|setuser acl|deluser acl|save acl|load raft|trace raft|snapshot raft|backup
    raft|config raft|resetuser raft|member raft|transfer raft|top raft|on raft|gateway raft|cache
    raft|dblimit raft|kill raft|moveset raft|mover
"""


def test_only_the_known_commands_may_end_resumption():
    assert {name for name, one in HANDLINGS.items() if one is Handling.RELAYED} == {
        *RELAYED.split()
    }


def test_every_resumable_write_can_be_numbered():
    for row in ROWS:
        if row.logged and HANDLINGS[row.name.lower()] is not Handling.RELAYED:
            assert {Opcode[name] for name in row.logged} <= ONCE_OPCODES, row.name
            assert HANDLINGS[row.name.lower()] in (Handling.WRITES, Handling.ALONE), row.name


@pytest.mark.parametrize(
    ("lines", "taken"),
    [
        ("EVAL_RO s 0, GET k, EVAL_RO s 0, DEL k", 3),
        ("MULTI, KEYS *, EXEC", 2),
        ("GET k, DEL k, SCAN 0", 2),
        ("BLPOP k 0, GET k", 1),
    ],
)
def test_a_batch_ends_before_what_cannot_be_replayed_with_it(lines, taken):
    requests = [line.split() for line in lines.encode().split(b",")]
    assert cut_batch(standard_commands(), requests, lambda _: False, lambda _: True)[0] == taken


@pytest.mark.parametrize(
    ("lines", "taken"),
    [
        ("SELECT 1, DEL k, select 0, MULTI, DEL k, EXEC, SELECT 2, GET k", 8),
        ("DEL k, SELECT 16, DEL k", 1),
        ("SELECT x, DEL k", 1),
        ("DEL k, SELECT 7, DEL k", 1),
        ("MULTI, DEL k, SELECT 1, EXEC", 2),
        ("SELECT 1, FT.SEARCH i *, SELECT 2", 2),
    ],
)
def test_only_a_select_that_will_succeed_joins_a_batch(lines, taken):
    requests = [line.split() for line in lines.encode().split(b",")]
    is_denied = [b"SELECT", b"7"].__eq__
    assert cut_batch(standard_commands(), requests, is_denied, bool, may_select=True)[0] == taken


def test_every_setting_of_a_connection_is_accounted_for():
    restored = "user user_number password is_logged_in database name"
    restored += " is_subscribed is_tracking wants_notices is_redirect_target"
    derived = "_config acl_checker selected unconfirmed gateway is_standalone is_tls is_on_observer"
    derived += " gateway_id gateway_deadline_ms is_absent is_setting_up"
    derived += " is_outside"
    never_set = "is_page is_forwarded is_remote is_pinned_target password_record"
    assert set(ConnectionSettings.__slots__) == {
        *COPIED,
        *f"{restored} {derived} {never_set}".split(),
    }
