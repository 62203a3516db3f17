"""Values in a form that does not depend on their encoding, and how two of them differ."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, Literal, NamedTuple

import msgspec

from raftkv.encoding.text import count_of
from raftkv.errors import CommandError
from raftkv.kv.algorithms.hyperloglog import registers_of
from raftkv.kv.commands.json.value import Document
from raftkv.kv.rdb.reader import (
    EXPIRING_HASHES,
    kind_of,
    open_value,
    read_items,
)
from raftkv.kv.rdb.streams import StoredGroup, StoredStream, read_stream
from raftkv.migrate.data_types import TYPES
from raftkv.migrate.redis_records import EXAMPLE_BYTES_MAX, Record

_ANY: Final = 1 << 62
# However large the tolerance, a key or field that one side lacks is excused only this close to its
# deadline.
_GRACE_MS_MAX: Final = 2000

Outcome = Literal[
    "equal", "kept", "expired", "unchecked", "missing", "extra", "type", "value", "groups", "expiry"
]  # fmt: skip
DIFFERENCES: Final[tuple[Outcome, ...]] = ("missing", "extra", "type", "value", "groups", "expiry")


class KeyFinding(NamedTuple):
    """The result for one key or function library; `detail` never contains a string's value."""

    outcome: Outcome
    detail: str = ""


EQUAL: Final = KeyFinding("equal")
MISSING: Final = KeyFinding("missing", "only in the source")
EXTRA: Final = KeyFinding("extra", "only in the cluster")


@dataclass(slots=True)
class DecodedKey:
    """A decoded key.

    Attributes:
        kind: Type, as reported by TYPE.
        content: Bytes for a string or document, a list for a list, a `StoredStream` for a stream,
            and otherwise a dict from each field or member to its value, its score or None.
        expires_at_ms: Expiry as a Unix time, or 0.
        field_deadlines: The same for the hash fields that expire.
    """

    kind: str
    content: Any
    expires_at_ms: int = 0
    field_deadlines: dict[bytes, int] = field(default_factory=dict)

    @property
    def gone_at_ms(self) -> int:
        """When the key or its last field expires; 0 for never."""
        if not self.field_deadlines or len(self.field_deadlines) < len(self.content):
            return self.expires_at_ms
        return min(max(self.field_deadlines.values()), self.expires_at_ms or _ANY)


class Timing(NamedTuple):
    """The Unix time after both sides were read, and how far their deadlines may be apart."""

    now_ms: int
    tolerance_ms: int

    def is_due(self, deadline_ms: int) -> bool:
        """Whether something with this deadline may have expired on the other side."""
        return 0 < deadline_ms <= self.now_ms + min(self.tolerance_ms, _GRACE_MS_MAX)

    def difference(self, source_ms: int, cluster_ms: int) -> str:
        """Describe how two deadlines differ; empty if they agree."""
        if bool(source_ms) != bool(cluster_ms):
            return f"expires only in the {'source' if source_ms else 'cluster'}"
        apart_ms = abs(source_ms - cluster_ms)
        if apart_ms <= self.tolerance_ms:
            return ""
        direction = "later" if cluster_ms > source_ms else "earlier"
        return f"expires {apart_ms / 1000:,.3f} s {direction} in the cluster"


def decoded(record: Record) -> DecodedKey:
    """Decode a record of a supported type.

    Raises:
        ProtocolError: The value is malformed.
    """
    code, reader = open_value(record.value)
    kind = kind_of(record.value)
    if kind == "stream":
        return DecodedKey(kind, read_stream(code, reader), record.expires_at_ms)
    items = list(read_items(code, reader))
    key = DecodedKey(kind, items, record.expires_at_ms)
    if code in EXPIRING_HASHES:
        key.content = dict(zip(items[::3], items[1::3], strict=True))
        key.field_deadlines = {
            one: ms for one, ms in zip(items[::3], items[2::3], strict=True) if ms
        }
    elif TYPES[kind].is_text:
        (key.content,) = items
    elif TYPES[kind].width == 2:
        key.content = dict(zip(items[::2], items[1::2], strict=True))
    elif kind == "set":
        key.content = dict.fromkeys(items)
    return key


def compare(source: DecodedKey, cluster: DecodedKey | None, timing: Timing) -> KeyFinding:
    """Return the first difference between a key of the source and that of the cluster."""
    if cluster is None:
        return KeyFinding("expired") if timing.is_due(source.gone_at_ms) else MISSING
    finding = _compare_existing(source, cluster, timing)
    if finding != EQUAL and 0 < source.gone_at_ms <= timing.now_ms:
        return KeyFinding("extra", "expired or empty in the source")
    return finding


def _compare_existing(source: DecodedKey, cluster: DecodedKey, timing: Timing) -> KeyFinding:
    if source.kind != cluster.kind:
        return KeyFinding("type", _both(source.kind, cluster.kind))
    source, cluster = _without_due(source, cluster, timing), _without_due(cluster, source, timing)
    if detail := _content_difference(source.kind, source.content, cluster.content):
        return KeyFinding("value", detail)
    if source.kind == "stream" and (detail := _groups_difference(source.content, cluster.content)):
        return KeyFinding("groups", detail)
    if detail := timing.difference(source.expires_at_ms, cluster.expires_at_ms):
        return KeyFinding("expiry", detail)
    theirs, ours = source.field_deadlines, cluster.field_deadlines
    for name in theirs | ours:
        if detail := timing.difference(theirs.get(name, 0), ours.get(name, 0)):
            return KeyFinding("expiry", f"field {_shown(name)} {detail}")
    return EQUAL


def _without_due(value: DecodedKey, other: DecodedKey, timing: Timing) -> DecodedKey:
    """Drop the hash fields that `other` lacks because they have expired there."""
    deadlines = value.field_deadlines
    due = {
        name for name in deadlines if timing.is_due(deadlines[name]) and name not in other.content
    }
    if not due:
        return value
    return replace(
        value,
        content={name: item for name, item in value.content.items() if name not in due},
        field_deadlines={name: ms for name, ms in deadlines.items() if name not in due},
    )


def _content_difference(kind: str, source: Any, cluster: Any) -> str:
    if source == cluster or (kind == "string" and _are_equal_hyperloglogs(source, cluster)):
        return ""
    if kind == "stream":
        return _entries_difference(source, cluster)
    if kind == Document.type_name:
        detail = _json_difference(msgspec.json.decode(source), msgspec.json.decode(cluster))
        return detail and f"${detail}"
    if isinstance(source, dict):
        return _named_difference("field" if kind == "hash" else "member", source, cluster)
    unit = "byte" if TYPES[kind].is_text else "element"
    if len(source) != len(cluster):
        return _both(count_of(len(source), unit), len(cluster))
    index = next(index for index, item in enumerate(source) if item != cluster[index])
    return f"the {unit} at index {index} differs"


def _json_difference(source: Any, cluster: Any) -> str:
    """Return the path below two values at which they first differ, and how.

    Servers order members and spell numbers differently after the same commands, so neither counts.
    """
    if type(source) is not type(cluster) or not isinstance(source, dict | list):
        is_equal = source == cluster and isinstance(source, bool) == isinstance(cluster, bool)
        return "" if is_equal else " differs"
    if isinstance(source, list):
        if len(source) != len(cluster):
            return f" has {_both(count_of(len(source), 'element'), len(cluster))}"
    elif unshared := source.keys() ^ cluster.keys():
        name = min(unshared)
        return f"[{_shown(name.encode())}] is {(MISSING if name in source else EXTRA).detail}"
    for step, child in enumerate(source) if isinstance(source, list) else source.items():
        if detail := _json_difference(child, cluster[step]):
            return f"[{_shown(step.encode() if isinstance(step, str) else step)}]{detail}"
    return ""


def _are_equal_hyperloglogs(source: bytes, cluster: bytes) -> bool:
    """Compare the registers only: there are two encodings, and PFCOUNT changes the header."""
    try:
        return registers_of(source) == registers_of(cluster)
    except CommandError:
        return False


def _entries_difference(source: StoredStream, cluster: StoredStream) -> str:
    if source.entries != cluster.entries:
        entries = ({entry[:2]: entry[2] for entry in one.entries} for one in (source, cluster))
        return _named_difference("entry", *entries)
    return (
        _counter_difference("last-generated-id", source.last, cluster.last)
        or _counter_difference("entries-added", source.added, cluster.added)
        or _counter_difference("max-deleted-entry-id", source.removed, cluster.removed)
    )


def _groups_difference(source: StoredStream, cluster: StoredStream) -> str:
    theirs, ours = ({group.name: group for group in one.groups} for one in (source, cluster))
    if detail := _named_difference("group", dict.fromkeys(theirs), dict.fromkeys(ours)):
        return detail
    for name, group in theirs.items():
        if detail := _group_difference(group, ours[name]):
            return f"group {_shown(name)}: {detail}"
    return ""


def _group_difference(source: StoredGroup, cluster: StoredGroup) -> str:
    """Compare all but the idle times, which every copy by commands changes."""
    both = source, cluster
    pending = (
        {one[:2]: (one.consumer, one.is_released, one.times) for one in group.pending}
        for group in both
    )
    detail = (
        _counter_difference("last-delivered-id", source.last, cluster.last)
        or _named_difference("pending entry", *pending)
        or _named_difference("consumer", *(dict.fromkeys(group.consumers) for group in both))
    )
    if detail or source.read is None or cluster.read is None:
        return detail
    return _counter_difference("entries-read", source.read, cluster.read)


def _named_difference(unit: str, source: Mapping[Any, Any], cluster: Mapping[Any, Any]) -> str:
    for name, item in source.items():
        if name not in cluster:
            return f"{unit} {_shown(name)} is {MISSING.detail}"
        if item != cluster[name]:
            return f"{unit} {_shown(name)} differs"
    extra = (f"{unit} {_shown(name)} is {EXTRA.detail}" for name in cluster if name not in source)
    return next(extra, "")


def _counter_difference(name: str, source: object, cluster: object) -> str:
    return "" if source == cluster else f"{name} is {_both(source, cluster)}"


def _both(source: object, cluster: object) -> str:
    return f"{_shown(source)} in the source, {_shown(cluster)} in the cluster"


def _shown(item: object) -> str:
    if isinstance(item, bytes):
        return quoted(item[:EXAMPLE_BYTES_MAX]) + ("..." if len(item) > EXAMPLE_BYTES_MAX else "")
    return "-".join(map(str, item)) if isinstance(item, tuple) else str(item)


def quoted(name: bytes) -> str:
    """Quote a name as redis-cli reads it, so that no two names look the same."""
    text = name.replace(b"\\", b"\\\\").replace(b'"', b'\\"').decode("utf-8", "backslashreplace")
    escaped = (
        char if char.isprintable() else "".join(f"\\x{byte:02x}" for byte in char.encode())
        for char in text
    )
    return f'"{"".join(escaped)}"'
