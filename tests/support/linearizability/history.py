"""Histories: the operations of all clients, with their times and results.

An operation spans the closed interval from its call to its return, so operations that touch in one
microsecond are concurrent. It has one of three outcomes:

* `ok`: it took effect once within its interval, with this result;
* `refused`: it definitely did not take effect;
* `unknown`: it took effect once at any time after its call, or never. The time at which the client
  gave up is informational only.

All times come from one clock, in microseconds. Values are JSON strings, integers, null and lists
(as tuples, to be hashable). The file format is JSON lines: a header, then one operation per line.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import Any, Union

Value = Union[str, int, None, tuple["Value", ...]]  # noqa: UP007 - `|` cannot hold a name that is to come
FORMAT = 1


class Outcome(StrEnum):
    """What the client knows about an operation's effect."""

    OK = "ok"
    REFUSED = "refused"
    UNKNOWN = "unknown"


class HistoryError(ValueError):
    """An invalid history, such as an unparsable file or a return before its call."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """One request of one client.

    Attributes:
        client: Client name; one lane of the timeline.
        kind: The model's name for the operation, such as `get`.
        keys: Every key that it may read or write.
        arguments: Arguments other than keys; for a transaction, its steps.
        returned_us: When the client got a reply or gave up; None if neither happened.
        result: The reply; set only if the outcome is `ok`.
    """

    client: str
    kind: str
    keys: tuple[str, ...]
    arguments: tuple[Value, ...] = ()
    called_us: int
    returned_us: int | None
    outcome: Outcome = Outcome.OK
    result: Value = None

    def __post_init__(self) -> None:
        if not self.keys:
            raise HistoryError(f"{self}: an operation needs a key")
        if self.outcome is Outcome.OK and self.returned_us is None:
            raise HistoryError(f"{self}: what never returned has no result")
        if self.returned_us is not None and self.returned_us < self.called_us:
            raise HistoryError(f"{self}: it returned before it was called")

    def __str__(self) -> str:
        return f"{self.client}: {self.label()}"

    def label(self, *, with_keys: bool = True) -> str:
        """Format the operation, as in `set x 5 → OK`."""
        if self.kind == "transaction":
            words = ["; ".join(_step_text(step) for step in self.arguments)]
        else:
            words = [self.kind, *(self.keys if with_keys else ())]
            words += [value_text(argument) for argument in self.arguments]
        if self.outcome is Outcome.OK:
            words.append(f"→ {value_text(self.result)}")
        else:
            words.append("→ ?" if self.outcome is Outcome.UNKNOWN else "refused")
        return " ".join(words)


def _step_text(step: Value) -> str:
    return " ".join(value_text(word) for word in step) if isinstance(step, tuple) else str(step)


def value_text(value: Value) -> str:
    """Format a value for display, quoting strings only where needed."""
    if isinstance(value, tuple):
        return "[" + ", ".join(value_text(one) for one in value) + "]"
    if value is None:
        return "nil"
    if isinstance(value, str) and (not value or not value.isprintable() or " " in value):
        return json.dumps(value)
    return str(value)


def value_of(reply: Any) -> Value:
    """Convert a client library's reply to a history value.

    Bytes are decoded as Latin-1, which is lossless and keeps ASCII readable.
    """
    if isinstance(reply, bytes | bytearray | memoryview):
        return bytes(reply).decode("latin-1")
    if isinstance(reply, list | tuple):
        return tuple(value_of(one) for one in reply)
    if isinstance(reply, bool):
        return int(reply)
    if reply is None or isinstance(reply, str | int):
        return reply
    raise HistoryError(f"{reply!r} is no value of a history")


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    """Operations in any order, and the parameters for checking them.

    Attributes:
        operations: All operations, including refused ones.
        model: Name in `models.MODELS`.
        comment: Description of the history.
        early_us: How early a key may expire on the history's clock, due to leader clock error and
            jumps at elections.
        late_us: How late a key may expire, for the same reasons and because log time advances only
            with a batch.
        least_ahead_us: Minimum lead of the store's clock over the history's; negative if it lags.
            Absolute deadlines use the store's clock.
        most_ahead_us: Maximum lead of the store's clock.
        offsets_us: Steps of the store's clock, as (first time, last time, offset). An offset that
            may hold during an operation adds to both leads. Steps move no existing deadline.
        lease_early_us: Like `early_us`, for leases.
        lease_late_us: Like `late_us`, for leases. Lease time pauses between leaders.
    """

    operations: tuple[Operation, ...]
    model: str = "store"
    comment: str = ""
    early_us: int = 0
    late_us: int = 0
    least_ahead_us: int = 0
    most_ahead_us: int = 0
    offsets_us: tuple[tuple[int, int, int], ...] = ()
    lease_early_us: int = 0
    lease_late_us: int = 0

    def count(self, outcome: Outcome) -> int:
        """Count the operations with this outcome."""
        return sum(operation.outcome is outcome for operation in self.operations)

    def save(self, path: Path) -> None:
        """Write the history as JSON lines."""
        header = {
            "history": FORMAT,
            "model": self.model,
            "comment": self.comment,
            "early_us": self.early_us,
            "late_us": self.late_us,
            "least_ahead_us": self.least_ahead_us,
            "most_ahead_us": self.most_ahead_us,
            "lease_early_us": self.lease_early_us,
            "lease_late_us": self.lease_late_us,
        }
        if self.offsets_us:
            header["offsets_us"] = self.offsets_us
        with path.open("w", encoding="utf-8") as file:
            file.write(json.dumps(header, ensure_ascii=False) + "\n")
            for operation in self.operations:
                file.write(json.dumps(_encode(operation), ensure_ascii=False) + "\n")

    @classmethod
    def load(cls, path: Path) -> History:
        """Read a file written by `save`.

        Raises:
            HistoryError: The file is invalid; the message names the line.
        """
        lines = path.read_text(encoding="utf-8").split("\n")
        number = 1
        try:
            header = json.loads(lines[0])
            if header.pop("history") != FORMAT:
                raise HistoryError(f"the format is not {FORMAT}")
            operations = []
            for line in lines[1:]:
                number += 1
                if line.strip():
                    operations.append(_decode(json.loads(line)))
            offsets_us = tuple(map(tuple, header.pop("offsets_us", ())))
            return cls(operations=tuple(operations), offsets_us=offsets_us, **header)
        except (ValueError, TypeError, KeyError, AttributeError) as error:
            raise HistoryError(f"{path}:{number}: {error}") from error


def _encode(operation: Operation) -> dict[str, Any]:
    line: dict[str, Any] = {
        "client": operation.client,
        "kind": operation.kind,
        "keys": operation.keys,
        "arguments": operation.arguments,
        "called_us": operation.called_us,
        "returned_us": operation.returned_us,
        "outcome": operation.outcome.value,
    }
    if operation.outcome is Outcome.OK:
        line["result"] = operation.result
    return line


def _decode(line: dict[str, Any]) -> Operation:
    line["keys"] = tuple(line["keys"])
    line["arguments"] = value_of(line.get("arguments", ()))
    line["outcome"] = Outcome(line["outcome"])
    line["result"] = value_of(line.get("result"))
    for name in ("called_us", "returned_us"):
        if not isinstance(line[name], int) and (name, line[name]) != ("returned_us", None):
            raise HistoryError(f"{name} is not an integer")
    return Operation(**line)


@dataclass(slots=True)
class Recorder:
    """Collects a history while clients run.

    A client calls `begin` before sending and `end` once it knows the outcome. An operation that
    never ends counts as unknown. Threads may share a recorder, because each operation belongs to
    one client and `begin` appends atomically.

    Equal times count as concurrent. A simulator knows the order of events within a microsecond, and
    should pass distinct times.
    """

    _begun: list[Operation] = field(default_factory=list)
    _ended: dict[int, Operation] = field(default_factory=dict)

    def begin(
        self, client: str, kind: str, keys: Iterable[str], arguments: Iterable[Value], now_us: int
    ) -> Operation:
        """Record a call and return the operation to pass to `end`."""
        operation = Operation(
            client=client,
            kind=kind,
            keys=tuple(keys),
            arguments=tuple(arguments),
            called_us=now_us,
            returned_us=None,
            outcome=Outcome.UNKNOWN,
        )
        self._begun.append(operation)
        return operation

    def end(
        self, operation: Operation, outcome: Outcome, now_us: int, result: Value = None
    ) -> None:
        """Record the outcome of an operation; allowed only once."""
        if id(operation) in self._ended:
            raise HistoryError(f"{operation}: it has ended before")
        self._ended[id(operation)] = Operation(
            client=operation.client,
            kind=operation.kind,
            keys=operation.keys,
            arguments=operation.arguments,
            called_us=operation.called_us,
            returned_us=now_us,
            outcome=outcome,
            result=result if outcome is Outcome.OK else None,
        )

    def operations(self) -> tuple[Operation, ...]:
        """Return all recorded operations in call order."""
        return tuple(self._ended.get(id(begun), begun) for begun in list(self._begun))
