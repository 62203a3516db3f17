"""What the sources of keys of a Redis have in common: records, and what they leave out.

Used by cli.rdb_file, cli.redis_source and cli.import_redis.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

from raftkv.cli.terminal import count_of, printable
from raftkv.kv.catalog.databases import DATABASES
from raftkv.kv.rdb.hash_expire import MORTAL_HASHES
from raftkv.kv.rdb.reader import KINDS, MODULE

# Limit: what is held and sent together of small keys.
TOGETHER_KEYS = 500
TOGETHER_BYTES = 512 * 1024
UNREADABLE = "values that are not readable"
# Of a key that is shown.
EXAMPLE_BYTES_MAX = 100


class Record(NamedTuple):
    """A key of a Redis.

    Attributes:
        key: Any bytes.
        value: The code of its encoding, and the value in that; see `kind_of`.
        expires_at_ms: Unix time at which the key dies, or 0.
        database: Where it is.
    """

    key: bytes
    value: bytes
    expires_at_ms: int
    database: int = 0


@dataclass
class LeftOut:
    """What is not copied.

    Attributes:
        keys: How many keys, by the reason.
        examples: The first key of each reason.
        databases: How many keys, by the number of a database that was not taken.
        one_database: Only one was asked for.
        functions: Libraries of functions that were not wanted: they belong to no database.
        refused: What was wrong with libraries that were.
        commands_at: Where commands begin that Redis has appended to a file; 0 if it has none.
    """

    keys: Counter[str] = field(default_factory=Counter)
    examples: dict[str, bytes] = field(default_factory=dict)
    databases: Counter[int] = field(default_factory=Counter)
    one_database: bool = False
    functions: int = 0
    refused: list[str] = field(default_factory=list)
    commands_at: int = 0

    def add(self, key: bytes, reason: str) -> None:
        """Note a key."""
        self.keys[reason] += 1
        self.examples.setdefault(reason, key)

    @property
    def is_incomplete(self) -> bool:
        """Whether something is missing that was wanted."""
        of_all = self.databases and not self.one_database
        return bool(self.keys or self.commands_at or self.refused or of_all)

    def lines(self) -> Iterator[str]:
        """Yield what people are told of it."""
        for reason, count in self.keys.most_common():
            example = printable(self.examples[reason][:EXAMPLE_BYTES_MAX])
            yield f"{count_of(count, 'key')}, such as {example}: {reason}"
        for number, count in sorted(self.databases.items()):
            into = " --into NUMBER" if number >= DATABASES else ""
            yield f"database {number} with {count_of(count, 'key')}; --db {number}{into} takes it"
        if self.functions:
            yield f"libraries of functions: {self.functions:,}; an import without --db takes them"
        yield from self.refused
        if self.commands_at:
            yield f"commands behind what was saved; --offset {self.commands_at} takes them"

    def as_json(self) -> dict[str, Any]:
        """Return the same for programs."""
        databases = {str(number): count for number, count in sorted(self.databases.items())}
        return {
            "left_out": dict(self.keys), "databases": databases, "functions": self.functions,
            "refused": self.refused, "commands_at": self.commands_at,
        }  # fmt: skip


class Source(Protocol):
    """Where the keys come from.

    Attributes:
        left_out: What it has and does not yield.
        libraries: The code of each library of functions; complete when all groups are read.
    """

    left_out: LeftOut
    libraries: list[bytes]

    def groups(self) -> Iterator[tuple[int, list[Record]]]:
        """Yield some records at a time, and where to go on behind them."""
        ...


def kind_of(code: int) -> str | None:
    """Return what TYPE answers for an encoding; None where it cannot be copied."""
    return "hash" if code in MORTAL_HASHES else KINDS.get(code)


def reason_against(code: int) -> str | None:
    """Return why values of an encoding cannot be copied; None if they can."""
    if kind_of(code) is not None:
        return None
    if code == MODULE:
        return "values of Redis modules"
    return f"values of the type {code}, which this version does not know"
