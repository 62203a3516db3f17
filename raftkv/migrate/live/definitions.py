"""Keeps the target's function libraries and search indexes equal to the source's."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from raftkv.errors import RaftKvError
from raftkv.migrate.indexes import (
    Alias,
    Indexes,
    about,
    are_equivalent,
    create_index,
    read_indexes,
)
from raftkv.migrate.jsonl import library_command
from raftkv.migrate.live.server import LiveServer
from raftkv.migrate.live.targets import Target
from raftkv.migrate.redis_records import Command


class Definitions:
    """Copies what no invalidation names, whenever it differs from the last copy.

    Libraries move with all databases, and indexes with database 0.
    """

    def __init__(self, source: LiveServer, target: Target, *, has_indexes: bool) -> None:
        self._source = source
        self._target = target
        self._has_indexes = has_indexes
        self._copied: tuple[list[bytes], Indexes] | None = None
        self._problems: list[str] = []

    def update(self) -> list[str]:
        """Return a line for everything that cannot be read or copied."""
        source = self._source
        withheld = source.read_definitions()
        wanted = sorted(source.libraries), source.indexes or {}
        if wanted != self._copied:
            self._copied = None
            self._problems = [*self._load(wanted[0])] if source.database is None else []
            self._problems += self._create(wanted[1]) if self._has_indexes else []
            self._copied = wanted
        return withheld + self._problems

    def _load(self, libraries: list[bytes]) -> Iterator[str]:
        loads = [library_command(code, replace=True) for code in libraries]
        for reply in self._target.write(0, [(b"FUNCTION", b"FLUSH"), *loads]):
            if isinstance(reply, RaftKvError):
                yield f"function libraries: {reply}"

    def _send(self, command: Command) -> Any:
        return self._target.run(0, [command])[0]

    def _create(self, indexes: Indexes) -> Iterator[str]:
        # An alias follows its index, so this order removes it first.
        for name, old in reversed(read_indexes(self._send).items()):
            new = indexes.get(name, "")
            if isinstance(old, str) or isinstance(new, str) or not are_equivalent(old, new):
                self._send((b"FT.ALIASDEL" if isinstance(old, Alias) else b"FT.DROPINDEX", name))
        for name, one in indexes.items():
            if reason := one if isinstance(one, str) else create_index(self._send, name, one):
                yield about(name, reason)
