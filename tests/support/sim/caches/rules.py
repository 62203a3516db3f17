"""A model of the cache rules; it shares no logic with `raftkv/kv`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from raftkv.kv.catalog.databases import MARK
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.store import KvStore

KEEP = 0
# A database, and a key or a prefix in it.
Name = tuple[int, bytes]


def split(key: bytes) -> Name:
    """Return the database of a stored key, and the name that clients know."""
    return (key[len(MARK)] - 0x80, key[len(MARK) + 1 :]) if key.startswith(MARK) else (0, key)


def victims_of(command: Command) -> list[tuple[bytes, int]]:
    """Return the keys that an EVICT names, with their modify revisions."""
    return list(zip(command[1::2], command[2::2], strict=True))


@dataclass(frozen=True)
class Rules:
    """The size of each cache, or `KEEP`, and whether config files may still supply rules."""

    sizes: Mapping[Name, int] = field(default_factory=dict)
    takes_seed: bool = field(default=True, compare=False)

    @classmethod
    def of(cls, store: KvStore) -> Rules:
        sizes = {(one.db, one.prefix): one.bytes_max for one in store.caches.rules}
        return cls(sizes, not sizes)

    def after(self, command: Command) -> Rules:
        match command:
            case (Opcode.CACHE_ADD, db, prefix, size):
                return Rules({**self.sizes, (db, prefix): size}, False)
            case (Opcode.CACHE_REMOVE, db, prefix) if (db, prefix) in self.sizes:
                sizes = {name: size for name, size in self.sizes.items() if name != (db, prefix)}
                return Rules(sizes, False)
            case (Opcode.CACHE_SEED, *words) if self.takes_seed:
                names = zip(words[::3], words[1::3], strict=True)
                return Rules(dict(zip(names, words[2::3], strict=True)), False)
        return self

    def rule_of(self, key: bytes) -> Name | None:
        """Return the rule with the longest prefix of a stored key."""
        db, name = split(key)
        prefixes = ((db, name[:length]) for length in range(len(name), -1, -1))
        return next((one for one in prefixes if one in self.sizes), None)

    def is_cached(self, key: bytes) -> bool:
        return bool(self.sizes.get(self.rule_of(key)))

    def of_database(self, database: int) -> dict[bytes, int]:
        return {prefix: size for (db, prefix), size in self.sizes.items() if db == database}
