"""Evaluates one line of shell input and prints the reply or error.

Replies are typed and coloured on a terminal, raw in a pipe, and one JSON line each with --json.
"""

from __future__ import annotations

import time
from collections.abc import Iterable

import click

from raftkv import Client
from raftkv.cli import terminal
from raftkv.cli.diagnosis.advice import advice
from raftkv.cli.options import Target
from raftkv.cli.replies import coloured, render, uncoloured
from raftkv.cli.shell.command_help import CommandHelp
from raftkv.client.protocol import decode_text, encode_text
from raftkv.errors import CommandError, IndefiniteError, RaftKvError
from raftkv.health.note import Note
from raftkv.resp.inline import UnbalancedQuotesError, split_inline

# Replies that took longer are shown with their time.
_SLOW_S = 0.5
# Streaming commands that a prompt cannot support, with the alternative to suggest.
_MESSAGES = "use `redis-cli {0} ...` to receive messages"
_UNSUPPORTED = {
    "SUBSCRIBE": _MESSAGES,
    "PSUBSCRIBE": _MESSAGES,
    "SSUBSCRIBE": _MESSAGES,
    "KV WATCH": "use `raftkv watch KEY` to receive changes",
    "KV UNWATCH": "`raftkv watch KEY` ends with Ctrl-C",
    "MONITOR": "`raftkv watch --prefix ''` shows every change",
    "SYNC": "`raftkv export` writes all keys",
    "PSYNC": "`raftkv export` writes all keys",
}


class Shell:
    """Executes lines of shell input and tracks the most severe exit code.

    Attributes:
        exit_code: 0, or 1 after an error, or 5 after an unknown outcome.
        transaction: The commands queued since MULTI.
    """

    def __init__(self, client: Client[bytes], target: Target, *, typed: bool) -> None:
        self.exit_code = 0
        self.transaction = ShellTransaction(client)
        self._target = target
        self._typed = typed
        self._advised: set[str] = set()
        self._paint = coloured if terminal.is_terminal() else uncoloured

    def run_line(self, line: str) -> None:
        """Run one line; blank lines and comments are ignored."""
        if not line.strip() or line.lstrip().startswith("#"):
            return
        try:
            args = split_inline(encode_text(line))
        except UnbalancedQuotesError:
            self._show_error(RaftKvError("Invalid argument(s): a quote is not closed"), "")
            return
        for name in (decode_text(b" ".join(args[:count])).upper() for count in (1, 2)):
            if name in _UNSUPPORTED:
                advice = _UNSUPPORTED[name].format(name)
                self._show_error(RaftKvError(f"{name} is not supported here: {advice}"), "")
                return
        started_s = time.monotonic()
        try:
            reply = self.transaction.execute(args)
        except RaftKvError as error:
            self._show_error(error, decode_text(args[0]))
            if self._typed and str(error).startswith("ERR unknown command"):
                self._suggest(decode_text(args[0]))
            return
        self._show(reply, decode_text(args[0]))
        elapsed_s = time.monotonic() - started_s
        if self._typed and elapsed_s > _SLOW_S:
            click.echo(self._paint(f"({elapsed_s:.2f}s)", "nil"))

    def _suggest(self, name: str) -> None:
        """Suggest the command that was probably meant."""
        import difflib  # imported only on this error path

        near = difflib.get_close_matches(name.upper(), CommandHelp().names)
        # Prefer names with the same letters: transposition is the likeliest typo.
        near.sort(key=lambda one: sorted(one) != sorted(name.upper()))
        if near:
            click.echo(self._paint(f"Did you mean {near[0]}?", "nil"))

    def run_lines(self, lines: Iterable[str]) -> None:
        """Run the lines in order, continuing after errors."""
        for line in lines:
            if line.strip().lower() in ("quit", "exit"):
                return
            self.run_line(line.rstrip("\r\n"))

    def _show(self, reply: object, command: str) -> None:
        if self._target.json:
            terminal.echo_json(reply)
        elif self._typed:
            click.echo(render(reply, command=command, paint=self._paint))
        else:
            terminal.echo_value(reply)

    def _show_error(self, error: RaftKvError, command: str) -> None:
        code = terminal.exit_code_of(error)
        self.exit_code = max(self.exit_code, code)
        if self._target.json:
            terminal.echo_json(error)
        elif self._typed:
            click.echo(render(error, command=command, paint=self._paint))
            if isinstance(error, IndefiniteError):
                click.echo(self._paint("The command may or may not have been executed.", "nil"))
            terminal.echo_notes(self._advice(error), err=True)
        else:
            terminal.echo_error(error, causes=self._advice(error))

    def _advice(self, error: RaftKvError) -> list[Note]:
        """Explain only the first error of each kind, so that a long script is not slowed down."""
        kind = error.code if isinstance(error, CommandError) else type(error).__name__
        if kind in self._advised:
            return []
        self._advised.add(kind)
        return advice(error, self._target)


class ShellTransaction:
    """MULTI and WATCH in the shell, queued locally and sent as one request.

    The shell's client follows the leader and reconnects when needed. A server-side MULTI would not
    survive that: a command meant to be queued would be executed at once. So commands are queued
    here, and EXEC sends `KV EXEC` with the revisions that WATCH read. An invalid command is
    rejected at EXEC, and then nothing is executed.

    Attributes:
        is_open: MULTI is in effect.
    """

    def __init__(self, client: Client[bytes]) -> None:
        self.is_open = False
        self._client = client
        self._queue: list[list[bytes]] = []
        self._watched: dict[bytes, int] = {}

    def execute(self, args: list[bytes]) -> object:
        """Execute or queue one command and return its reply; raises like `Client.execute`."""
        name = args[0].upper()
        if name == b"WATCH" and len(args) > 1:
            return self._watch(args[1:])
        if name in (b"MULTI", b"EXEC", b"DISCARD", b"UNWATCH") and len(args) == 1:
            return self._control(name)
        if name == b"RESET":
            self._forget()
        elif self.is_open:
            self._queue.append(args)
            return b"QUEUED"
        return self._client.execute(*args)

    def _watch(self, keys: list[bytes]) -> object:
        if self.is_open:
            raise CommandError("ERR WATCH inside MULTI is not allowed")
        try:
            revisions = self._client.execute("KV", "TOKENS", *keys)
        except CommandError:
            # The user may be allowed only KV REVISIONS.
            revisions = self._client.execute("KV", "REVISIONS", *keys)
        for key, revision in zip(keys, revisions, strict=True):
            self._watched.setdefault(key, revision)
        return b"OK"

    def _control(self, name: bytes) -> object:
        if name == b"MULTI":
            if self.is_open:
                raise CommandError("ERR MULTI calls can not be nested")
            self.is_open = True
        elif name == b"UNWATCH":
            self._watched = {}
        elif not self.is_open:
            raise CommandError(f"ERR {name.decode()} without MULTI")
        elif name == b"EXEC":
            request = self._request()
            self._forget()
            return self._client.execute(*request)
        else:
            self._forget()
        return b"OK"

    def _request(self) -> list[bytes | int]:
        request: list[bytes | int] = [b"KV", b"EXEC", len(self._watched)]
        for key, revision in self._watched.items():
            request += (key, revision)
        request.append(len(self._queue))
        for args in self._queue:
            request += (len(args), *args)
        return request

    def _forget(self) -> None:
        self.is_open = False
        self._queue = []
        self._watched = {}
