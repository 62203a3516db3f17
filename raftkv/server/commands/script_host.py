"""Gives scripts access to their node: its commands, its log, MONITOR and client-side caching."""

from __future__ import annotations

from typing import Final, NamedTuple, cast

from raftkv.kv.acl.checker import AclChecker
from raftkv.kv.catalog.opcodes import Command
from raftkv.kv.lua.host import CallListener
from raftkv.seams import Observer
from raftkv.server.client_control import ClientHandle
from raftkv.server.clients.settings import ConnectionSettings
from raftkv.server.commands.context import CommandContext, NodeContext
from raftkv.server.diagnostics.running_request import running_request
from raftkv.server.push.client_tracking import Tracking
from raftkv.server.push.monitor import Monitors

# The event for each level of `redis.log`: debug, verbose, notice and warning.
_EVENTS: Final = ("script_debug", "script_debug", "script_notice", "script_warning")


class _ScriptClient(NamedTuple):
    """A stand-in client with default settings, for node-local commands that a script calls."""

    settings: ConnectionSettings


class NodeScriptHost:
    """Implements `kv.lua.host.ScriptHost`."""

    def __init__(
        self, node: NodeContext, observer: Observer, monitors: Monitors, tracking: Tracking
    ) -> None:
        client = cast(ClientHandle, _ScriptClient(ConnectionSettings(node.config)))
        self._context = CommandContext(client, node)
        self._observer = observer
        self._monitors = monitors
        self._tracking = tracking

    def execute(self, args: list[bytes], checker: AclChecker | None) -> object:
        """Execute a node-local command, such as INFO, on behalf of a script."""
        self._context.client.settings.acl_checker = checker
        return self._context.node.table.resolve(args).handle(self._context, args)

    def receivers(self, channel: bytes, *, sharded: bool) -> int:
        return self._context.node.subscriptions.receivers(channel, sharded=sharded)

    def log(self, level: int, text: bytes) -> None:
        """Write a message of `redis.log` to the node's log."""
        self._observer.event(_EVENTS[level], message=text.decode("utf-8", "backslashreplace"))

    def user(self) -> bytes:
        request = running_request()
        return b"" if request is None else request.sender.user

    def listener_for(self, script: Command) -> CallListener | None:
        """Return a callback that reports a script's calls to those who follow them, if any."""
        track = self._tracking.listener_for(script)
        monitors, activity = self._monitors, self._context.node.activity
        if not monitors and not activity:
            return track

        def listen(database: int, args: list[bytes]) -> None:
            if monitors:
                monitors.report_call(database, args)
            activity.note_call(database, args)
            if track is not None:
                track(database, args)

        return listen
