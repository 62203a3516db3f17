"""The base class of hashes, lists, sets, sorted sets and streams, and helpers for their commands.

Values are immutable: a command builds a new one that shares almost all nodes with the old. Undo
records, views and copies therefore cost only a reference; the history keeps `edits` instead.
Generic commands, the keyspace and snapshots use only this interface.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator
from typing import Any, ClassVar, Final

from raftkv.errors import CommandError
from raftkv.kv.algorithms import persistent_map
from raftkv.kv.algorithms.glob_match import compile_pattern
from raftkv.kv.catalog.opcodes import Command
from raftkv.kv.state.entries import DEADLINE, VALUE, Entry
from raftkv.kv.state.entries import WRONG_TYPE as WRONG_TYPE
from raftkv.kv.state.history.edits import Edit
from raftkv.kv.state.keyspace import Keyspace

TOO_MUCH_ASKED: Final = "ERR elements asked for in one pipeline exceed 64 MiB"

# Limit: total size of the elements returned by one batch or group of pipelined reads. The first
# result may have any size.
RESULT_BYTES_MAX: Final = 64 * 1024 * 1024
# Accounted overhead of a returned element, in the result list and in the reply.
_RESULT_ELEMENT_BYTES: Final = 32

# Limit: elements per scan page; elements with the same hash are never split.
SCAN_ELEMENTS_MAX: Final = 10_000

# Limit: items and bytes in one part of a collection in a snapshot.
PART_ELEMENTS: Final = 1024
PART_BYTES: Final = 256 * 1024

# Redis' default thresholds for the listpack encoding (redis.conf of Redis 7, "ADVANCED CONFIG").
LISTPACK_ENTRIES_MAX: Final = 128
LISTPACK_BYTES_MAX: Final = 64

type Part = list[Any]


class Collection(ABC):
    """A value that has elements.

    Attributes:
        content_bytes: Total bytes of the elements.
        root: The type's own data structure.
        size: Number of elements; the subclass sets it.
        due_ms: Log time at which the earliest element expires; 0 for never.
    """

    __slots__ = ("content_bytes", "root")

    # As returned by TYPE.
    type_name: ClassVar[str]
    # As written to snapshots.
    type_code: ClassVar[int]
    # Number of items per element in `elements`.
    width: ClassVar[int]
    # Estimated memory overhead per element.
    overhead_bytes: ClassVar[int]
    size: int
    due_ms: int = 0

    def __init__(self, root: Any, content_bytes: int) -> None:
        self.root = root
        self.content_bytes = content_bytes

    @classmethod
    @abstractmethod
    def empty(cls) -> Collection:
        """Return an empty value, which `extended` then fills from a snapshot."""
        ...

    @property
    @abstractmethod
    def encoding(self) -> bytes:
        """The encoding that Redis' OBJECT ENCODING would report."""
        ...

    @abstractmethod
    def elements(self) -> Iterator[Part]:
        """Yield the items to store in a snapshot, in order, a few hundred elements at a time."""
        ...

    @abstractmethod
    def extended(self, part: Part) -> Collection:
        """Return the value with a snapshot part appended; `self` is unusable afterwards.

        Raises:
            ValueError, TypeError: The part is invalid for this type.
        """
        ...

    @abstractmethod
    def reverted(self, edit: Edit) -> Collection:
        """Return the value as it was before the write that recorded `edit`."""
        ...

    @staticmethod
    def bytes_in(items: Part) -> int:
        """Return the total length of the byte strings of some elements."""
        return sum([len(item) for item in items if type(item) is bytes])

    def bytes_of_any(self, count: int) -> int:
        """Return an upper bound on the content of `count` elements. It may differ between nodes."""
        return self.content_bytes

    def own_deadline(self, deadline_ms: int) -> int:
        """Return the expiry time set on the key itself, ignoring those of its elements."""
        return deadline_ms

    def with_deadline(self, deadline_ms: int) -> tuple[Collection, int]:
        """Return the value and effective deadline to store for a key expiring at `deadline_ms`.

        Also finalizes a value loaded from a snapshot.
        """
        return self, deadline_ms

    def roots(self) -> tuple[object, ...]:
        """Return the root nodes of the value's trees, so that they can be freed incrementally.

        `root` comes first. A node with a `children` attribute is a branch; any other is a leaf.
        A packed value has no tree.
        """
        return () if type(self.root) is bytes else (self.root,)


def parts_of(value: Collection) -> Iterator[tuple[Part, int]]:
    """Split a value into parts that each fit a snapshot piece; usually just one.

    The boundaries depend only on the elements.

    Yields:
        Each part and the bytes of its elements.
    """
    width = value.width
    if value.size * width <= PART_ELEMENTS and value.content_bytes <= PART_BYTES:
        yield [item for items in value.elements() for item in items], value.content_bytes
        return
    part: Part = []
    part_bytes = 0
    for items in value.elements():
        position, step = 0, len(items)
        while position < len(items):
            # As many elements as the part has room for; one by one once they have too many bytes.
            room = PART_ELEMENTS - len(part) + width - 1
            taken = items[position : position + max(min(step, room - room % width), width)]
            taken_bytes = value.bytes_in(taken)
            is_too_long = part_bytes + taken_bytes > PART_BYTES
            if is_too_long and len(taken) > width:
                step = width
                continue
            if part and (is_too_long or len(part) >= PART_ELEMENTS):
                yield part, part_bytes
                part, part_bytes = [], 0
            part += taken
            part_bytes += taken_bytes
            position += len(taken)
    yield part, part_bytes


def charge(keyspace: Keyspace, elements: int, content_bytes: int = 0) -> None:
    """Count elements that are copied into a result against the result size limit.

    Raises:
        CommandError: The batch, or group of pipelined reads, has exceeded `RESULT_BYTES_MAX`.
    """
    copied = keyspace.batch.copied_bytes
    keyspace.batch.copied_bytes = asked = copied + elements * _RESULT_ELEMENT_BYTES + content_bytes
    if copied and asked > RESULT_BYTES_MAX:
        raise CommandError(TOO_MUCH_ASKED)


def change(
    keyspace: Keyspace,
    key: bytes,
    entry: Entry | None,
    value: Collection,
    revision: int | None = None,
    edit: Edit | None = None,
) -> None:
    """Store the new version of a collection, or remove the key if it is empty.

    Args:
        keyspace: The keyspace to change.
        key: A live or missing key.
        entry: What `find_for_write` returned for it.
        value: The new value, which shares nodes with the old one.
        revision: Revision of an earlier change by the same command; by default the next one.
        edit: Turns the new value into the old one; see `Collection.reverted`.
    """
    if revision is None:
        revision = keyspace.revision + 1
    if not value.size:
        if entry is None:
            return
        keyspace.remove(key)
    elif entry is None:
        keyspace.put(key, value, 0, revision, shares=True)
    elif value.due_ms or entry[VALUE].due_ms:
        keyspace.put(key, value, entry[DEADLINE], revision, shares=True, edit=edit)
    else:
        keyspace.update(key, value, revision, edit)
        return
    keyspace.revision = revision


def store_result(keyspace: Keyspace, target: bytes, value: Collection) -> int:
    """Replace `target` with a computed value, or remove it if the value is empty.

    Returns:
        The number of elements.
    """
    entry = keyspace.find_for_write(target)
    revision = keyspace.revision + 1
    if value.size:
        keyspace.release(target)
        keyspace.put(target, value, 0, revision)
    elif entry is not None:
        keyspace.remove(target)
    else:
        return 0
    keyspace.revision = revision
    return value.size


def positions_of(first: int, last: int, size: int) -> tuple[int, int]:
    """Convert an inclusive index range to slice bounds; (0, 0) if it is empty.

    Negative indexes count from the end.
    """
    if first < 0:
        first = max(first + size, 0)
    if last < 0:
        last += size
    end = min(last + 1, size)
    return (first, end) if first < end else (0, 0)


def scan_page(root: persistent_map.Node, command: Command) -> tuple[bytes, list[bytes]]:
    """Execute HSCAN, SSCAN or ZSCAN on a map.

    Args:
        root: The map; empty if the key is missing.
        command: (opcode, key, cursor, pattern, count, error text from the parser).

    Returns:
        The next cursor and the map's keys on this page.

    Raises:
        CommandError: The options or the pattern are invalid.
    """
    _, _, cursor, pattern, count, error_text = command
    if not persistent_map.size_of(root):
        return b"0", []
    if error_text is not None:
        raise CommandError(error_text.decode())
    matches = None if pattern is None else compile_pattern(pattern)
    cursor, keys = persistent_map.page(root, cursor, min(count, SCAN_ELEMENTS_MAX))
    if matches is not None:
        keys = [key for key in keys if matches(key)]
    return b"%d" % cursor, keys
