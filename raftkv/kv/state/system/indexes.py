"""The definitions of search indexes. Their contents are not replicated; see `raftkv.search`.

The log and snapshots hold a `Schema` as nested MessagePack arrays, in the order of the attributes.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Final, Literal, NamedTuple

import msgspec

from raftkv.kv.catalog.databases import MARK, STAGING_PREFIX, STAGING_SUFFIX
from raftkv.kv.state.owners import NO_OWNER
from raftkv.system.fair_share import Budget, budget_of

# Limits; part of the log format.
INDEXES_MAX: Final = 1024
ALIASES_MAX: Final = 1024
DIMENSIONS_MAX: Final = 32768

ELEMENT_BYTES: Final = {
    "FLOAT16": 2, "BFLOAT16": 2, "FLOAT32": 4, "FLOAT64": 8, "INT8": 1, "UINT8": 1,
}  # fmt: skip
_NEVER_INDEXED: Final = (MARK, STAGING_PREFIX)


class Vector(msgspec.Struct, frozen=True, array_like=True):
    """The options of a vector field. `algorithm` and `tuning` are only reported."""

    algorithm: str
    element_type: str
    dimensions: Annotated[int, msgspec.Meta(ge=1, le=DIMENSIONS_MAX)]
    metric: str
    tuning: tuple[tuple[str, bytes], ...]

    @property
    def byte_count(self) -> int:
        return self.dimensions * ELEMENT_BYTES[self.element_type]


class Field(msgspec.Struct, frozen=True, array_like=True):
    """One field of a schema.

    Attributes:
        path: The field of a hash, or a JSON path.
        name: What queries call it.
        type: TAG, TEXT, NUMERIC, GEO or VECTOR.
        flags: Options without a value, such as SORTABLE.
        separator: Splits the value of a tag field, unless it is empty.
        weight: Multiplies the frequency of the words in a text field.
    """

    path: bytes
    name: bytes
    type: str
    flags: tuple[str, ...] = ()
    separator: bytes = b""
    weight: float = 1.0
    vector: Vector | None = None


class Schema(msgspec.Struct, frozen=True, array_like=True):
    """What FT.CREATE defines. Without `stop_words`, the default ones apply."""

    key_type: Literal["HASH", "JSON"]
    prefixes: Annotated[tuple[bytes, ...], msgspec.Meta(min_length=1)]
    score: float
    stop_words: tuple[bytes, ...] | None
    fields: tuple[Field, ...]

    def covers(self, key: bytes) -> bool:
        """Whether the index applies to a stored key."""
        return key.startswith(self.prefixes) and is_indexable(key)

    def packed(self) -> bytes:
        return msgspec.msgpack.encode(self)


class Definition(NamedTuple):
    """An index.

    Attributes:
        schema: The same object for as long as the index exists.
        dropped_at: The revision at which FT.DROPINDEX DD was applied. The leader deletes the
            documents that have not changed since, and then the index.
        aliases: Its other names, sorted. No name belongs to two indexes.
        owner: Whose share of the indexes and aliases it and its aliases count towards.
    """

    schema: Schema
    dropped_at: int | None = None
    aliases: tuple[bytes, ...] = ()
    owner: int = NO_OWNER


type Definitions = Mapping[bytes, Definition]

unpack_schema: Final = msgspec.msgpack.Decoder(Schema).decode


def index_budget(definitions: Definitions) -> Budget[int]:
    return budget_of("indexes", INDEXES_MAX, [(one.owner, 1) for one in definitions.values()])


def alias_budget(definitions: Definitions) -> Budget[int]:
    counts = [(one.owner, len(one.aliases)) for one in definitions.values()]
    return budget_of("aliases of indexes", ALIASES_MAX, counts)


def index_named(definitions: Definitions, name: bytes) -> bytes | None:
    """Return the own name of the index that has this name or alias, if there is one."""
    if name in definitions:
        return name
    return next((own for own, one in definitions.items() if name in one.aliases), None)


def is_indexable(key: bytes) -> bool:
    """Whether a stored key is in database 0, and not one in which an import assembles a value."""
    return not key.startswith(_NEVER_INDEXED) and not key.endswith(STAGING_SUFFIX)
