"""The prompt of `raftkv cli`: completion, hints and history.

Only this module imports prompt_toolkit, which takes longer to load than `raftkv get` takes to run.

The history file is ~/.raftkv_history or RAFTKV_HISTORY. Only its owner can read it, and lines that
may contain a password are not saved.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import click
from prompt_toolkit import PromptSession
from prompt_toolkit.auto_suggest import AutoSuggestFromHistory
from prompt_toolkit.completion import CompleteEvent, Completer, Completion
from prompt_toolkit.document import Document
from prompt_toolkit.formatted_text import FormattedText
from prompt_toolkit.history import FileHistory, History, InMemoryHistory
from prompt_toolkit.styles import Style

from raftkv import Client, __version__
from raftkv.cli.shell.command_help import CommandHelp, load_command_help
from raftkv.cli.shell.evaluator import Shell

# Commands that may contain a password, even if quoted or nested in a KV command.
_MAY_HOLD_PASSWORD = re.compile(r"\W*(KV\b.*\b)?(ACL|AUTH|CONFIG|HELLO|MIGRATE)\b", re.IGNORECASE)
_STYLE = Style.from_dict({
    "name": "ansicyan bold",
    "address": "ansibrightblack",
    "bottom-toolbar": "noreverse fg:ansibrightblack",
})  # fmt: skip
_HELP = """\
Type any Redis command, for example: SET greeting hello EX 60
  help            this text          help SET     syntax of SET
  clear           clear the screen   quit         leave (also Ctrl-D)
  Tab             complete           arrow keys   history
Quote arguments that contain spaces; "\\x00" writes any byte."""


class CommandCompleter(Completer):
    """Completes command and subcommand names, matching the case that was typed."""

    def __init__(self, book: CommandHelp) -> None:
        self._book = book

    def get_completions(self, document: Document, event: CompleteEvent) -> Iterable[Completion]:
        words = document.text_before_cursor.lstrip().split(" ")
        word = words[-1]
        if len(words) == 1:
            candidates = [*self._book.names, "HELP", "CLEAR", "EXIT"]
        elif len(words) == 2 and words[0].lower() == "help":
            candidates = self._book.names
        elif len(words) == 2:
            candidates = self._book.subcommands(words[0])
        else:
            return
        lower = word != "" and word == word.lower()
        for name in candidates:
            if name.startswith(word.upper()):
                hint = self._book.summary(name)
                text = name.lower() if lower else name
                yield Completion(text, -len(word), display_meta=hint if len(words) == 1 else "")


class _FilteredHistory(FileHistory):
    """File history that omits lines which may contain a password."""

    def store_string(self, string: str) -> None:
        if not _MAY_HOLD_PASSWORD.match(string):
            super().store_string(string)


def open_history() -> History:
    """Open the history file, creating it with mode 0600."""
    path = Path(os.environ.get("RAFTKV_HISTORY") or Path.home() / ".raftkv_history")
    try:
        os.close(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600))
    except OSError:
        return InMemoryHistory()
    return _FilteredHistory(str(path))


def prompt_loop(shell: Shell, client: Client[bytes], **session_options: Any) -> None:
    """Read and run lines until the user quits.

    Args:
        shell: Runs the lines.
        client: Supplies the command list and the leader's address.
        session_options: Input and output overrides for tests.
    """
    book = load_command_help(client)
    session: PromptSession[str] = PromptSession(
        history=open_history(),
        completer=CommandCompleter(book),
        auto_suggest=AutoSuggestFromHistory(),
        complete_while_typing=False,
        bottom_toolbar=lambda: book.hint(session.default_buffer.text) or " ",
        style=_STYLE,
        **session_options,
    )
    click.echo(f"raftkv {__version__}   help: how to use it   Ctrl-D: leave")
    while True:
        prompt = FormattedText([
            ("class:name", "raftkv"),
            ("class:address", f" {client.leader or client.addresses[0]}"),
            ("", "(TX)> " if shell.transaction.is_open else "> "),
        ])  # fmt: skip
        try:
            line = session.prompt(prompt).strip()
        except KeyboardInterrupt:
            continue
        except EOFError:
            return
        first, _, rest = line.partition(" ")
        if first.lower() in ("quit", "exit"):
            return
        if first.lower() == "help":
            click.echo(book.explanation(rest.strip()) or _HELP)
        elif first.lower() == "clear":
            click.clear()
        else:
            try:
                shell.run_line(line)
            except KeyboardInterrupt:
                click.echo("Interrupted: the command may or may not have been executed.")
