"""Writes, retries and counts imported keys. A value of several commands is staged, then renamed.

Invariant: a staged value is renamed only if all its commands succeeded, on one staging key that
existed throughout. A cache may evict that key at any moment, and the next command would create it
again without the earlier parts.

Each step is a KV TXN that compares the key's create revision, so the check and the rename are
atomic. For a user who may not run that, the key gets a distant deadline as a mark, which a key that
was created again lacks. Nothing adds to the key after the last check of the mark, so a later
eviction makes the rename fail.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain, compress
from math import inf
from operator import not_
from typing import Any, Final, Literal, NamedTuple

from raftkv import Client
from raftkv.client.sessions import FENCED
from raftkv.errors import CommandError, IndefiniteError, NotAppliedError, RaftKvError, RequestError
from raftkv.kv.commands.generic import NO_SUCH_KEY
from raftkv.kv.rdb.dump_restore import BUSY_KEY
from raftkv.migrate.indexes import ALIAS_CONFLICT, CONFLICT, Named, Send, about, create_index
from raftkv.migrate.jsonl import (
    Part,
    fill_commands,
    is_plain_collection,
    library_command,
    rdb_value,
    restore_command,
    set_command,
    staging_key,
)
from raftkv.migrate.redis_records import Command, LeftOut
from raftkv.migrate.streams import flat_commands

# Yields the commands for one round trip, and is sent their replies and errors.
type Steps[T] = Generator[list[Command], list[Any], T]
# A client, or a function that does what `execute` does with one.
type Executor = Client[bytes] | Callable[[Sequence[Command]], list[Any]]
type Outcome = Literal["staged", "copied", "kept", "expired", "empty", "lost"] | RaftKvError

# The reason to report for the outcome `lost`.
LOST: Final = (
    "values whose staging key was evicted or replaced before they were complete; a keep rule for "
    "the prefix raftkv:import: prevents the eviction"
)
# Limits of one step, unless it is a single command.
_STEP_ARGUMENTS: Final = 8192
_STEP_BYTES: Final = 512 * 1024
# Limit: longest value that shares an MSET. Longer ones gain nothing from that.
_MERGED_BYTES: Final = 16 * 1024
_NO_MSET: Final = ("run the 'mset'", "ERR Protocol error")
# Consecutive attempts for a batch of keys whose outcome is unknown.
_TRIES: Final = 5
# Maximum number of failed commands that are shown, not only counted.
FAILURES_SHOWN: Final = 5
# A deadline in the year 3084.
_MARK: Final = b"%d" % (1 << 45)


class _LostError(Exception):
    """Parts of the value are no longer in the staging key."""


class _KeptError(Exception):
    """A condition of the guard does not hold."""


class WriteGuard(NamedTuple):
    """What the transaction that changes a key must check, and what it must do first.

    Attributes:
        probes: Reads that must return null just before it, for what no condition can express.
    """

    conditions: list[Command]
    commands: list[Command]
    probes: list[Command]


@dataclass
class Counts:
    """Counters of an import.

    Attributes:
        keys: Keys imported, or RESP commands executed.
        kept: Keys skipped because they already exist.
        expired: Keys skipped because they had expired.
        empty: Keys skipped because they had no elements.
        libraries: Function libraries loaded.
        indexes: Search indexes created, or found to exist.
        failed: Commands that the cluster rejected.
        failures: The first few of their errors.
    """

    keys: int = 0
    kept: int = 0
    expired: int = 0
    empty: int = 0
    libraries: int = 0
    indexes: int = 0
    failed: int = 0
    failures: list[str] = field(default_factory=list)

    def add(self, outcome: str) -> None:
        """Count a key, unless it was left out."""
        self.keys += outcome == "copied"
        self.kept += outcome == "kept"
        self.expired += outcome == "expired"
        self.empty += outcome == "empty"

    def add_failure(self, text: str) -> None:
        self.failed += 1
        # A new list, because a copy of the counters shares the old one.
        self.failures = [*self.failures, text][:FAILURES_SHOWN]


class Staging:
    """What the writes of one import share.

    Attributes:
        keep_existing: Do not replace a key that already exists.
        has_transactions: False once the cluster has refused KV TXN as such.
        has_mset: False once it has refused MSET as such, or for its size.
        has_restore: False once it has denied RESTORE.
    """

    def __init__(self, *, keep_existing: bool) -> None:
        self.keep_existing = keep_existing
        self.has_transactions = self.has_mset = self.has_restore = True

    def write(self, client: Executor, commands: Sequence[Command]) -> list[Any]:
        """Like `execute`, for commands of one key each. Plain SETs share one MSET, if that works.

        A command costs the cluster several times as much as a key of an MSET.
        """
        is_plain = [
            len(one) == 3 and one[0] == b"SET" and len(one[2]) <= _MERGED_BYTES for one in commands
        ]
        plain = list(compress(commands, is_plain))
        others = list(compress(commands, map(not_, is_plain)))
        other_keys = {key for one in others for key in one[1:2]}
        if len(plain) < 2 or not self.has_mset or any(one[1] in other_keys for one in plain):
            return execute(client, commands)
        pairs = [word for one in plain for word in one[1:]]
        *replies, reply = execute(client, [*others, (b"MSET", *pairs)])
        if isinstance(reply, CommandError):
            # It has changed nothing, and the error may concern only one key.
            self.has_mset = not any(text in str(reply) for text in _NO_MSET)
            of_plain = iter(execute(client, plain))
        else:
            of_plain = iter([reply] * len(plain))
        of_others = iter(replies)
        return [next(of_plain if one else of_others) for one in is_plain]


class KeyWrite:
    """The write of one key that `is_staged`, part by part."""

    def __init__(
        self, staging: Staging, key: bytes, *, beside: bool, guard: WriteGuard | None = None
    ) -> None:
        """Prepare the write; see `staging_key` for `beside`. `guard` applies to staged values."""
        self._guard = guard
        self._staging = staging
        self._key = key
        self._stage = staging_key(key, beside=beside)
        self._is_guarded = staging.has_transactions
        self._create_revision = 0
        self._is_marked = False
        # The latest deadline of the staged elements; 0 while there are none.
        self._lasts_until_ms: float = 0
        self._failure: Outcome | None = None

    def add(self, part: Part) -> Steps[Outcome]:
        """Write the next part; the last one replaces the key.

        An expired or empty value deletes the key. After `lost` or an error the key is unchanged,
        and all further parts have the same outcome.
        """
        if self._failure is None:
            try:
                return (yield from self._add(part))
            except _LostError:
                self._failure = "lost"
            except _KeptError:
                self._failure = "kept"
            except RaftKvError as error:
                self._failure = error
            yield from self.discard()
        return self._failure

    def discard(self) -> Steps[None]:
        """Remove what has been staged."""
        yield [(b"DEL", self._stage)]

    def _add(self, part: Part) -> Steps[Outcome]:
        groups = list(in_steps(fill_commands(self._stage, part)))
        # A transaction goes on after an error, so it may include the rename only if none can occur.
        is_simple = not (part.number or part.more or part.field_deadlines or part.kind == "stream")
        replies = None
        if is_simple and groups and self._is_guarded and self._guard is None:
            replies = yield from self._begin_guarded([*groups[0], *self._ending(part)])
        if replies is not None:
            self._lasts_until_ms = inf
        else:
            for commands in groups:
                if not (self._lasts_until_ms and (yield from self._extend(commands))):
                    yield from self._begin(commands, marks=not is_simple)
                self._lasts_until_ms = max(self._lasts_until_ms, _latest_deadline(part))
            if part.more:
                return "staged"
            if self._lasts_until_ms:
                replies = yield from self._publish(part)
        return (yield from self._conclude(part, replies))

    def _begin(self, commands: list[Command], *, marks: bool) -> Steps[None]:
        """Create the staging key."""
        replies = (yield from self._begin_guarded(commands)) if self._is_guarded else None
        if replies is None:
            self._is_marked = marks
            mark = [(b"PEXPIREAT", self._stage, _MARK)] * marks
            replies = yield [(b"DEL", self._stage), commands[0], *mark, *commands[1:]]
        _check(replies)

    def _begin_guarded(self, commands: list[Command]) -> Steps[list[Any] | None]:
        """Run commands on a new staging key; if that is refused, go on without transactions."""
        # This always holds, but needs the same permissions as the later conditions.
        condition = (self._stage, b"EXISTS", b"<", b"2")
        (reply,) = yield [transaction([condition], [(b"DEL", self._stage), *commands])]
        if isinstance(reply, CommandError) and reply.code not in ("OOM", "EXECABORT"):
            self._is_guarded = False
            if any(text in str(reply) for text in ("run the 'kv|", "ERR unknown")):
                self._staging.has_transactions = False
            return None
        _check([reply])
        _, replies, self._create_revision = reply
        return list(replies)

    def _guarded(self, commands: list[Command]) -> Steps[list[Any] | None]:
        """Run commands if the staging key is still the one that `_begin` created."""
        (reply,) = yield [transaction([self._is_intact()], commands)]
        if isinstance(reply, CommandError) and "transaction_commands_max" in str(reply):
            self._staging.has_transactions = False
            raise _LostError
        _check([reply])
        return list(reply[1]) if reply[0] else None

    def _is_intact(self) -> Command:
        return self._stage, b"CREATE", b"=", b"%d" % self._create_revision

    def _change_key(self, commands: list[Command], *, if_intact: bool) -> Steps[list[Any] | None]:
        """Run the commands that change the key itself; with `if_intact`, as `_guarded` does."""
        guard = self._guard
        if guard is None:
            return (yield from self._guarded(commands)) if if_intact else (yield commands)
        if guard.probes:
            found = yield guard.probes
            _check(found)
            if any(found):
                raise _KeptError
        conditions = [self._is_intact()] * if_intact + guard.conditions
        (reply,) = yield [transaction(conditions, guard.commands + commands)]
        _check([reply])
        if reply[0]:
            return list(reply[1][len(guard.commands) :])
        if if_intact and (yield from self._guarded([])) is None:
            return None
        raise _KeptError

    def _extend(self, commands: list[Command]) -> Steps[bool]:
        """Add to the staging key; return False if it has gone because all its fields expired."""
        if self._is_guarded:
            replies = yield from self._guarded(commands)
        else:
            marked = yield [*commands, (b"PEXPIREAT", self._stage, _MARK, b"XX")]
            replies = marked if marked[-1] else None
        if replies is None:
            yield from _check_expired(self._lasts_until_ms)
            return False
        _check(replies)
        return True

    def _ending(self, part: Part) -> list[Command]:
        """Return the command that sets the deadline, if any, and the two that publish the value."""
        rename = b"RENAMENX" if self._staging.keep_existing else b"RENAME"
        is_timed = bool(part.expires_at_ms)
        timing: list[Command] = [(b"PEXPIREAT", self._stage, b"%d" % part.expires_at_ms)] * is_timed
        return [*timing, (rename, self._stage, self._key), (b"DEL", self._stage)]

    def _publish(self, part: Part) -> Steps[list[Any] | None]:
        """Run `_ending`; return None if the staging key has gone."""
        ending = self._ending(part)
        if self._is_guarded:
            return (yield from self._change_key(ending, if_intact=True))
        if before := [(b"PERSIST", self._stage)] * self._is_marked + ending[:-2]:
            replies = yield before
            _check(replies)
            if not replies[0]:
                return None
        return (yield from self._change_key(ending[-2:], if_intact=False))

    def _conclude(self, part: Part, replies: list[Any] | None) -> Steps[Outcome]:
        """Return the outcome for replies that end with those of `_ending`."""
        if replies is not None and str(replies[-2]) != NO_SUCH_KEY:
            _check(replies[:-1])
            return "copied" if replies[-2] else "kept"
        _check(replies[:-2] if replies else [])
        if self._lasts_until_ms and not (replies and self._is_guarded):
            yield from _check_expired(min(self._lasts_until_ms, part.expires_at_ms or inf))
        deletion = (b"DEL", self._stage, *[self._key] * (not self._staging.keep_existing))
        _check((yield from self._change_key([deletion], if_intact=False)) or [])
        return "expired" if self._lasts_until_ms else "empty"


def is_staged(part: Part) -> bool:
    """Whether this may need a staging key."""
    return part.kind not in ("string", "library")


def write_whole(
    client: Client[bytes], staging: Staging, parts: Sequence[Part]
) -> list[Outcome | None]:
    """Write keys of one part with one command each; None for those that must be staged instead.

    Raises like `execute`.
    """
    commands = [_whole_command(staging, part) for part in parts]
    asks_time = any(part.expires_at_ms for part in parts)
    replies = iter(staging.write(client, [(b"TIME",)] * asks_time + [*filter(None, commands)]))
    now_ms = _time_ms(next(replies)) if asks_time else 0
    outcomes: list[Outcome | None] = []
    for part, command in zip(parts, commands, strict=True):
        reply = next(replies) if command else None
        if isinstance(reply, CommandError) and is_staged(part):
            staging.has_restore &= "run the 'restore'" not in str(reply)
            command, reply = command if str(reply) == BUSY_KEY else None, None
        if command is None:
            outcomes.append(None)
        elif isinstance(reply, RaftKvError):
            outcomes.append(reply)
        elif 0 < part.expires_at_ms <= now_ms:
            outcomes.append("expired")
        else:
            outcomes.append("copied" if reply else "kept")
    return outcomes


def _whole_command(staging: Staging, part: Part) -> Command | None:
    keeps = staging.keep_existing
    if part.kind == "string":
        return set_command(part) + (b"NX",) * keeps
    if part.kind == "library":
        return library_command(part.items[0], replace=not keeps)
    if staging.has_restore and is_plain_collection(part):
        return restore_command(part.key, rdb_value(part), part.expires_at_ms, replace=not keeps)
    return None


def run_steps[T](client: Executor, writes: Sequence[Steps[T]]) -> list[T]:
    """Run the writes of different keys side by side, with one pipeline for each round trip.

    Raises:
        RequestError: The outcome of a command is unknown, or it was cancelled.
    """
    results: dict[int, T] = {}
    answers: dict[int, Any] = dict.fromkeys(range(len(writes)))
    while answers:
        asked: dict[int, list[Command]] = {}
        for index, answer in answers.items():
            try:
                asked[index] = writes[index].send(answer)
            except StopIteration as stop:
                results[index] = stop.value
        replies = iter(execute(client, [one for commands in asked.values() for one in commands]))
        answers = {index: [next(replies) for _ in commands] for index, commands in asked.items()}
    return [results[index] for index in range(len(writes))]


def execute(client: Executor, commands: Sequence[Command]) -> list[Any]:
    """Execute commands, and return a reply or an error for each.

    Raises:
        RequestError: The outcome of a command is unknown, or it was cancelled.
    """
    if callable(client):
        return client(commands)
    pipeline = client.pipeline()
    for command in commands:
        pipeline.command(*command)
    replies: list[Any] = pipeline.execute(raise_first=False)
    for reply in replies:
        if isinstance(reply, RequestError) and _is_unsettled(reply):
            raise reply
    return replies


def sender(client: Executor) -> Send:
    """Return a function that sends an idempotent command until its outcome is known."""
    return lambda command: repeated(lambda: execute(client, [command]))[0]


def import_index(
    client: Executor, name: bytes, named: Named | str, left_out: LeftOut, *, keeps: bool
) -> bool:
    """Create an index or alias, or report why not. With `keeps`, a conflict is no failure."""
    reason = named if isinstance(named, str) else create_index(sender(client), name, named)
    if reason:
        lines = (
            left_out.notes if keeps and reason in (CONFLICT, ALIAS_CONFLICT) else left_out.refused
        )
        lines.append(about(name, reason))
    return not reason


def repeated[T](ask: Callable[[], T], tries: int = 1) -> T:
    """Call the idempotent function `ask`, retrying while its outcome is unknown."""
    try:
        return ask()
    except RequestError as error:
        if not may_retry(error, tries):
            raise
    return repeated(ask, tries + 1)


def may_retry(error: RequestError, tries: int) -> bool:
    """Whether to resend idempotent writes after so many consecutive failed attempts."""
    return _is_unsettled(error) and tries < _TRIES


def is_denied(reply: object) -> bool:
    """Whether a reply says that the user lacks a permission."""
    return isinstance(reply, CommandError) and reply.code == "NOPERM"


def _is_unsettled(error: RequestError) -> bool:
    """Whether a command's outcome is unknown, or the client cancelled it after a lost reply."""
    is_fenced = isinstance(error, NotAppliedError) and str(error) == FENCED
    return is_fenced or isinstance(error, IndefiniteError)


def _check(replies: list[Any]) -> None:
    for reply in replies:
        if isinstance(reply, RaftKvError):
            raise reply


def _check_expired(deadline_ms: float) -> Steps[None]:
    """Raise `_LostError` unless this deadline explains why the staging key has gone."""
    now_ms = 0.0
    if deadline_ms < inf:
        (reply,) = yield [(b"TIME",)]
        now_ms = _time_ms(reply)
    if deadline_ms > now_ms:
        raise _LostError


def _time_ms(reply: Any) -> float:
    """Return the time in a reply to TIME; that of this machine if the command was refused."""
    if isinstance(reply, RaftKvError):
        return time.time_ns() / 1e6
    return int(reply[0]) * 1000 + int(reply[1]) / 1000


def _latest_deadline(part: Part) -> float:
    """Return when the last element of a part expires; 0 if it has none."""
    if not part.field_deadlines:
        return inf if part.items else 0
    deadlines = dict(part.field_deadlines)
    return max((max(deadlines.get(name, inf), 1) for name in part.items[::2]), default=0)


def in_steps(commands: list[Command]) -> Iterator[list[Command]]:
    """Group commands so that each group fits into one transaction."""
    group: list[Command] = []
    count = size = 0
    for command in commands:
        command_size = sum(map(len, command))
        count, size = count + len(command) + 1, size + command_size
        if group and (count > _STEP_ARGUMENTS or size > _STEP_BYTES):
            yield group
            group, count, size = [], len(command) + 1, command_size
        group.append(command)
    if group:
        yield group


def transaction(conditions: list[Command], commands: list[Command]) -> Command:
    """Return a KV TXN that runs the commands if all conditions hold."""
    compares = (b"%d" % len(conditions), *chain.from_iterable(conditions))
    return (b"KV", b"TXN", *compares, b"%d" % len(commands), *flat_commands(commands), b"0")
