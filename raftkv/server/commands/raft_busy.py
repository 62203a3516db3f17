"""RAFT BUSY and RAFT KILL: show and stop the long commands of other nodes.

A busy leader confirms no login. So these two also serve a provisional connection, but only while
that leader reports the same users as this node has, and the login is valid for them.
"""

from __future__ import annotations

from functools import partial

from raftkv.errors import CommandError
from raftkv.kv.acl.checker import AclChecker
from raftkv.server.auth.provisional import UNCONFIRMED, ProvisionalChecker
from raftkv.server.clients.redaction import HIDDEN
from raftkv.server.clients.runs import DeferredResult
from raftkv.server.clients.visibility import may_see_key
from raftkv.server.commands.context import CommandContext


def _confirmed_checker(context: CommandContext) -> AclChecker | None:
    """Return the permissions of the caller's user.

    Raises:
        CommandError: The login may have been revoked.
    """
    checker = context.client.settings.acl_checker
    if not isinstance(checker, ProvisionalChecker):
        return checker
    if not (context.node.long_commands.has_leaders_users() and context.client.has_valid_login):
        raise CommandError(UNCONFIRMED.message)
    return checker.own


def handle_busy(context: CommandContext, arguments: list[bytes]) -> object:
    """RAFT BUSY"""
    checker, rows = _confirmed_checker(context), []
    for node, report in sorted(context.node.long_commands.current().items()):
        fields, request = report.fields(node), report.request
        if request.key and not may_see_key(checker, request.key, is_whole=request.is_whole):
            fields["key"] = HIDDEN
        rows.append({name.encode(): value for name, value in fields.items()})
    return rows


def handle_kill(context: CommandContext, arguments: list[bytes]) -> object:
    """RAFT KILL id"""
    _confirmed_checker(context)
    return DeferredResult(partial(context.node.long_commands.stop, arguments[2]))


HANDLERS = {"raft|busy": handle_busy, "raft|kill": handle_kill}
