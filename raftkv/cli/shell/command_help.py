"""Command names, syntax and summaries for the shell's completion and hints.

Syntax comes from the command catalog. Names and summaries also come from the server's COMMAND DOCS,
so a newer server's commands are completed too.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from raftkv import Client
from raftkv.client.replies import to_mapping
from raftkv.errors import ProtocolError, RequestError
from raftkv.kv.catalog.table import ROWS


class CommandHelp:
    """Names (upper case), syntax and summaries of all known commands."""

    def __init__(self, summaries: Mapping[str, str] | None = None) -> None:
        """Build the help from the built-in command table.

        Args:
            summaries: One-line descriptions by command name, from the server's COMMAND DOCS. They
                add to the built-in descriptions and override them.
        """
        self._rows = {row.name: row for row in ROWS}
        self._summaries = {row.name: row.summary for row in ROWS} | dict(summaries or {})

    @property
    def names(self) -> list[str]:
        """All command names, sorted."""
        return sorted(name for name in self._summaries if "|" not in name)

    def subcommands(self, name: str) -> list[str]:
        container = f"{name.upper()}|"
        return [row[len(container) :] for row in self._rows if row.startswith(container)]

    def usage(self, name: str) -> str:
        """Return a command's syntax; empty for an unknown command."""
        if name not in self._summaries:
            return ""
        row = self._rows.get(name)
        arguments = " | ".join(self.subcommands(name)) or (row.syntax if row else "")
        return f"{name.replace('|', ' ')} {arguments}".rstrip()

    def summary(self, name: str) -> str:
        """Return what a command does; empty for an unknown one."""
        return self._summaries.get(name, "")

    def hint(self, line: str) -> str:
        """Return the syntax and summary of the command that starts `line`, on one line."""
        return "   ".join(self._about(line))

    def explanation(self, line: str) -> str:
        """Return a command's syntax and summary on separate lines; empty if it is unknown."""
        return "\n".join(self._about(line))

    def _about(self, line: str) -> list[str]:
        args = line.upper().split()[:2]
        name = "|".join(args) if "|".join(args) in self._rows else "".join(args[:1])
        return [text for text in (self.usage(name), self.summary(name)) if text]


def load_command_help(client: Client[Any]) -> CommandHelp:
    """Return the command help, including the server's COMMAND DOCS if available."""
    try:
        documents = to_mapping(client.within(2.0).execute("COMMAND", "DOCS"))
        return CommandHelp({
            name.upper(): str(to_mapping_text(document).get("summary", ""))
            for name, document in documents.items()
        })  # fmt: skip
    except RequestError, ProtocolError:
        return CommandHelp()


def to_mapping_text(document: Any) -> dict[str, Any]:
    """Convert a COMMAND DOCS entry (a RESP3 map or flat RESP2 list) to a dict."""
    if isinstance(document, dict):
        return document
    if isinstance(document, list) and len(document) % 2 == 0:
        return dict(zip(document[::2], document[1::2], strict=True))
    return {}
