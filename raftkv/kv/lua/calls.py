"""What a script does to the store: its commands are carried out, and what they change is noted.

Owns all that is true of the one script that runs: its database, time, protocol and chance, and
its effects, which are the writes in it that changed something. Lua reaches the store by
`functions` alone. Owner: `runner`. Tests: tests/unit/kv/lua/test_scripting.py.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Generator
from typing import Any, Final, NamedTuple

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.acl.audited_commands import ACTS, ScriptAct
from raftkv.kv.acl.checker import CHANNEL, COMMAND, KEY, Judge
from raftkv.kv.acl.checker_cache import Judges
from raftkv.kv.apply.registry import HANDLERS, PARSERS, SLICED_HANDLERS
from raftkv.kv.catalog import cluster_version, request_keys, result_keys
from raftkv.kv.catalog.arguments import Parser
from raftkv.kv.catalog.databases import MARK, parse_database
from raftkv.kv.catalog.opcodes import (
    GROWING_OPCODES,
    INTERNAL_ERROR,
    OUT_OF_MEMORY,
    WRITE_OPCODES,
    Command,
    ErrorReply,
    Opcode,
)
from raftkv.kv.catalog.syntax import shape_of
from raftkv.kv.catalog.table import ROWS
from raftkv.kv.lua.replies import error_table, format_number, to_lua
from raftkv.kv.lua.runtime import ScriptError
from raftkv.kv.scripts.eval import Budget
from raftkv.kv.scripts.shebang import REDIS_VERSION
from raftkv.kv.state.collection import TOO_MUCH_ASKED
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.script_cache import digest_of

TOO_EARLY: Final = "ERR not available before all members have been upgraded"
# What asks about a whole database: fields of the command in front of its number.
_WHOLE: Final = {b"DBSIZE": 1, b"RANDOMKEY": 2, b"FLUSHDB": 1}
# Carried out here, and not by the store.
_OWN: Final = frozenset((b"PING", b"ECHO", b"TIME", b"SELECT", b"PUBLISH", b"SPUBLISH"))
# Subcommands that the parser of their command does not know.
_ANSWERED_BY_NODE: Final = frozenset(
    (
        *(b"ACL|HELP", b"FUNCTION|HELP", b"SCRIPT|HELP"),
        *(b"MEMORY|DOCTOR", b"MEMORY|MALLOC-STATS", b"MEMORY|PURGE", b"MEMORY|STATS"),
    )
)
# They wait only if they are asked to, and say so where they cannot. Others try once.
_BLOCKING_PERHAPS: Final = frozenset((b"XREAD", b"XREADGROUP"))
_CONTAINERS: Final = frozenset(row.name.encode() for row in ROWS if row.is_container)
# Limit: what one script may change while members of 0.1.0 may have to take it as one entry.
_OLD_EFFECTS_BYTES_MAX: Final = 8 * 1024 * 1024
# What a word counts for besides its bytes, in an entry of the log.
_WORD_BYTES: Final = 9
# What a published message counts for besides its bytes.
_MESSAGE_BYTES: Final = 128
# As `drand48`, which Redis' math.random is made of.
_CHANCE_FACTOR: Final = 0x5DEECE66D
_CHANCE_BITS: Final = 48
_CHANCE_MASK: Final = (1 << _CHANCE_BITS) - 1

_WRONG_COUNT: Final = "ERR Wrong number of args calling Redis command from script"
_UNKNOWN: Final = "ERR Unknown Redis command called from script"
_NOT_ALLOWED: Final = "ERR This Redis command is not allowed from script"
_NO_WORDS: Final = "ERR Please specify at least one argument for this redis lib call"
_WRONG_WORD: Final = "ERR Lua redis lib command arguments must be strings or integers"
_ONLY_READS: Final = "ERR Write commands are not allowed from read-only scripts."
_BLOCKS: Final = "ERR {} command is not allowed with BLOCK option from scripts"
_DENIED: Final = {
    COMMAND: "ERR The user executing the script can't run this command or subcommand",
    KEY: "ERR The user executing the script can't access at least one of the keys mentioned in the "
    "command arguments",
    CHANNEL: "ERR The user executing the script can't publish to the channel mentioned in the "
    "command",
}
_UNDONE: Final = ": nothing of it was done"
_OVERSHOOT: Final = "OOM script would exceed 'maxmemory' by more than 64 MiB" + _UNDONE
_GROWING: Final = frozenset(map(int, GROWING_OPCODES))
_WRITES: Final = frozenset(map(int, WRITE_OPCODES))
# A single byte is the fastest to search for.
_MARK_START: Final = MARK[0]
_BYTES: Final = frozenset((bytes,))


class OverError(Exception):
    """The script has to end, whatever it catches."""


class Word(NamedTuple):
    """A command that scripts may call, or may not.

    Attributes:
        name: In capitals; subcommands as `CONTAINER|SUBCOMMAND`.
        low: Smallest number of words.
        high: Greatest number of words.
        parse: Words -> command; None where the store is not asked.
        is_plain: The store carries it out as it does for a client.
        is_act: The audit trail tells of it.
    """

    name: bytes
    low: int
    high: int
    parse: Parser | None
    is_plain: bool
    is_act: bool


class Calls:
    """Carries out the commands of one script after the other.

    Attributes:
        level: At which the effects are to be written.
        messages: What scripts have published: the words of PUBLISH or SPUBLISH. Among them, what
            the audit trail has to tell of.
        asker: Who waits for the answer of the script.
        effects: The commands that repeat what the script has changed.
        size: What these count for in an entry of the log.
        published_bytes: What the script's messages count for.
        has_changed: A key is not as it was.
        protocol: What the script has chosen with `redis.setresp`.
        database: In which its commands are carried out.
        may_write: Its writes are not refused.
        was_full: The dataset exceeded its limit when it began.
        broken: What went wrong besides the script.
    """

    def __init__(self, limits: Limits, now_ms: Callable[[], int]) -> None:
        """Start with no script.

        Args:
            limits: Of requests and values.
            now_ms: A clock that only goes forward.
        """
        self._limits = limits
        self._now_ms = now_ms
        self._limit_ms = self._ends_ms = 0
        self._dataset_bytes_max = self._written = self.published_bytes = 0
        self._may_grow = True
        self._keyspace: Keyspace | None = None
        self._before = 0
        self._chance = 0
        self._fatal: bytes | None = None
        self._table_from: Callable[[Any], Any] = dict
        self._judges = Judges()
        self._judge: Judge | None = None
        self._user = b""
        self.level = cluster_version.NEWEST
        self.messages: list[list[bytes]] = []
        self.asker: object = None
        self.effects: list[Command] = []
        self.size = 0
        self.has_changed = False
        self.protocol = 2
        self.database = 0
        self.may_write = False
        self.was_full = False
        self.broken: BaseException | None = None

    def begin(
        self,
        keyspace: Keyspace,
        table_from: Callable[[Any], Any],
        database: int,
        budget: Budget,
        *,
        may_write: bool,
    ) -> None:
        """Begin with a script.

        Args:
            keyspace: Of the store.
            table_from: Makes tables of the Lua that runs it.
            database: In which it begins.
            budget: How long it may run.
            may_write: Its writes are not to be refused.
        """
        self._keyspace, self._table_from = keyspace, table_from
        self.database, self.may_write = database, may_write
        self.effects, self.size, self.has_changed = [], 0, False
        self._before = keyspace.revision
        self.was_full = keyspace.dataset_bytes > keyspace.dataset_bound
        self._may_grow = not self.was_full
        self._dataset_bytes_max = keyspace.overshoot_limit()
        self._written, self.published_bytes = keyspace.batch.usage.written, 0
        self.protocol = 2
        self._chance = keyspace.batch.random_state & _CHANCE_MASK
        self._judge = None
        self._fatal = self.broken = None
        self._limit_ms = budget.time_ms
        self._ends_ms = self._now_ms() + budget.time_ms

    def declare(self, flags: Container[bytes]) -> None:
        """Apply the flags of a function, or of a script that begins with `#!lua`.

        Raises:
            CommandError: It may write, the dataset is full, and it lacks `allow-oom`.
        """
        if b"no-writes" in flags:
            self.may_write = False
        elif self.was_full and self.may_write:
            if b"allow-oom" not in flags:
                raise CommandError(OUT_OF_MEMORY)
            self._allow_growth()

    def _allow_growth(self) -> None:
        """Let the script go on at `maxmemory`; before level 4, apply would refuse its effects."""
        assert self._keyspace is not None
        self._may_grow = (
            self._may_grow or self._keyspace.cluster_version >= cluster_version.VERSION_4
        )

    def limit_to(self, user: int) -> None:
        """Let the script do only what a user may do, by the newest rights.

        Raises:
            CommandError: He is gone.
        """
        assert self._keyspace is not None
        self._judges.follow(self._keyspace.system.users)
        self._judge = self._judges.find(user)
        self._user = self._judges.name_of(user) or b""
        if self._judge is None:
            raise CommandError("NOAUTH Authentication required.")

    def forget(self) -> None:
        """Forget what the script has changed, because it was taken back."""
        self.effects, self.size, self.has_changed = [], 0, False

    def functions(self) -> dict[str, Any]:
        """Return what Lua code may call; see `runtime.Host`."""
        major, minor, patch = map(int, REDIS_VERSION.split("."))
        return {
            "call": self._call,
            "try": self._try,
            "reason_to_end": self._reason_to_end,
            "message_of": _message_of,
            "random": self._random,
            "seed": self._seed,
            "sha1hex": digest_of,
            "log": lambda _level, _text: None,
            "set_protocol": self._set_protocol,
            "may_call": self._may_call,
            "version": REDIS_VERSION.encode(),
            "version_number": major << 16 | minor << 8 | patch,
        }

    def perform(self, command: Command) -> None:
        """Carry out and note a command that changes no keys."""
        assert self._keyspace is not None
        HANDLERS[command[0]](self._keyspace, command)
        self.note(command)

    def note(self, command: Command) -> None:
        """Remember a command that has changed something."""
        self.effects.append(command)
        size = self.size + _WORD_BYTES * len(command)
        for word in command:
            if type(word) is bytes:
                size += len(word)
        self.size = size
        most = self._limits.request_bytes_max
        if self.level < cluster_version.SAID:
            most = min(most, _OLD_EFFECTS_BYTES_MAX)
        if size > most:
            raise OverError(
                f"ERR script changes more than {most} bytes (limits.request_bytes_max){_UNDONE}"
            )

    def check_time(self) -> None:
        """Raise an `OverError` if the script has to end."""
        if self._fatal is not None or self._now_ms() > self._ends_ms:
            raise OverError((self._reason_to_end() or b"").decode())

    # ------------------------------------------------------------ redis.call

    def _call(self, *words: Any) -> Any:
        """redis.call"""
        try:
            result = self._carry_out(words)
        except CommandError as error:
            raise ScriptError(error.message.encode("utf-8", "surrogateescape")) from None
        except Exception as error:
            raise self._end(error) from None
        if type(result) is bytes or type(result) is int:
            return result
        return to_lua(result, self._table_from, self.protocol)

    def _try(self, *words: Any) -> Any:
        """redis.pcall"""
        try:
            result = self._carry_out(words)
        except CommandError as error:
            return error_table(error.message, self._table_from)
        except Exception as error:
            raise self._end(error) from None
        return to_lua(result, self._table_from, self.protocol)

    def _end(self, error: Exception) -> Exception:
        """Let nothing in the script go on, whatever it catches; return what to raise."""
        if isinstance(error, OverError):
            self._fatal = str(error).encode()
        else:
            self.broken = error
            self._fatal = INTERNAL_ERROR.message.encode()
        return ScriptError(self._fatal)

    def _carry_out(self, given: tuple[Any, ...]) -> object:
        """Carry out one command of the script.

        Raises:
            CommandError: It failed, or no script may call it.
        """
        if self._fatal is not None or self._now_ms() > self._ends_ms:
            self.check_time()
        words = _words_of(given)
        word = _find(words)
        keyspace = self._keyspace
        assert keyspace is not None
        if not self.database:
            if _MARK_START in (joined := b"".join(words)) and MARK in joined:
                request_keys.check_unprefixed(words)
            if word.is_plain and self._judge is None:
                assert word.parse is not None
                return self._take(keyspace, word.parse(words, self._limits))
        return self._carry_out_in_full(keyspace, word, words)

    def _carry_out_in_full(self, keyspace: Keyspace, word: Word, words: list[bytes]) -> object:
        """Carry out any command, in any database and for any user."""
        database, judge = self.database, self._judge
        stored = (
            request_keys.qualify(words, database) if database and word.name not in _WHOLE else words
        )
        if judge is not None and (refusal := judge.refusal(stored)) is not None:
            keyspace.local.note_denied(self._user, refusal)
            raise CommandError(_DENIED[refusal.reason])
        if word.name in _OWN:
            return self._do_own(keyspace, word.name, words)
        command = self._parse(word, stored)
        shown = None if judge is None else judge.shown_keys(word.name)
        try:
            result = self._take(keyspace, command if shown is None else (*command, shown))
        except CommandError as error:
            if not database:
                raise
            reply = result_keys.client_result(stored, ErrorReply(error.message), database)
            raise CommandError(reply.message) from None
        self._note_act(word, words)
        return result_keys.client_result(stored, result, database) if database else result

    def _note_act(self, word: Word, words: list[bytes]) -> None:
        """Let the audit trail tell of a command, once the script has taken effect."""
        if word.is_act:
            self.messages.append(ScriptAct(words, self.asker))

    def _parse(self, word: Word, words: list[bytes]) -> Command:
        """Return a command for the database of the script, from words with stored names."""
        if word.parse is None:
            raise CommandError(_NOT_ALLOWED)
        if word.name in _BLOCKING_PERHAPS and b"BLOCK" in map(bytes.upper, words):
            raise CommandError(_BLOCKS.format(word.name.decode()))
        command = word.parse(words, self._limits)
        if self.database and word.name in _WHOLE:
            return (*command[: _WHOLE[word.name]], self.database)
        return command

    def _take(self, keyspace: Keyspace, command: Command) -> object:
        """Carry out a command and note what it has changed."""
        opcode = command[0]
        copied = keyspace.batch.copied_bytes
        if opcode not in _WRITES:
            # Reads are not in the log, so they must leave the count of the entry as it is.
            keyspace.batch.copied_bytes = 0
            try:
                if opcode in SLICED_HANDLERS:
                    return self._walk(SLICED_HANDLERS[Opcode(opcode)](keyspace, command))
                return HANDLERS[opcode](keyspace, command)
            finally:
                keyspace.batch.copied_bytes = copied
        if not self.may_write:
            raise CommandError(_ONLY_READS)
        if not self._may_grow:
            self._check_room(opcode)
        if cluster_version.BEGAN.get(opcode, 0) > self.level:
            raise CommandError(TOO_EARLY)
        chance = keyspace.batch.random_state
        try:
            result = HANDLERS[opcode](keyspace, command)
        except CommandError as error:
            keyspace.batch.copied_bytes = copied
            if error.message == TOO_MUCH_ASKED:
                raise OverError(TOO_MUCH_ASKED + _UNDONE) from None
            raise
        if keyspace.revision == self._before:
            # Nothing has changed, so there is nothing that the others would have to repeat.
            keyspace.batch.random_state, keyspace.batch.copied_bytes = chance, copied
            return result
        keyspace.revision = self._before
        self.has_changed = True
        self.note(command)
        held = keyspace.dataset_bytes
        if keyspace.batch.usage.written != self._written:
            held += keyspace.batch.usage.flushed_since(self._written)
        if held > self._dataset_bytes_max:
            raise OverError(_OVERSHOOT)
        return result

    def _check_room(self, opcode: int) -> None:
        """Apply Redis' rule to a write at `maxmemory`: only a script's first one is refused.

        Raises:
            CommandError: It may make the dataset larger, and nothing has changed yet.
            OverError: It may make the dataset larger, and earlier changes must be rolled back.
        """
        if opcode not in _GROWING:
            self._allow_growth()
        elif self.has_changed:
            raise OverError(OUT_OF_MEMORY)
        else:
            raise CommandError(OUT_OF_MEMORY)

    def _walk(self, steps: Generator[None, None, object]) -> object:
        """Take a read that looks at many keys to its end, unless time is up before."""
        while True:
            try:
                next(steps)
            except StopIteration as stop:
                found: object = stop.value
                return found
            self.check_time()

    def _do_own(self, keyspace: Keyspace, name: bytes, words: list[bytes]) -> object:
        """Carry out what the store is not asked for."""
        if name == b"TIME":
            seconds, milliseconds = divmod(keyspace.log_time_ms, 1000)
            return [b"%d" % seconds, b"%d" % (milliseconds * 1000)]
        if name == b"SELECT":
            self.database = parse_database(words[1])
            return "OK"
        if name in (b"PING", b"ECHO"):
            if len(words) > 2:
                raise CommandError("ERR wrong number of arguments for 'ping' command")
            return words[1] if len(words) > 1 else "PONG"
        if not self.may_write:
            raise CommandError(_ONLY_READS)
        self.published_bytes += sum(map(len, words)) + _MESSAGE_BYTES
        most = self._limits.request_bytes_max
        if self.published_bytes > most:
            raise OverError(
                f"ERR script publishes more than {most} bytes (limits.request_bytes_max){_UNDONE}"
            )
        self.messages.append(words)
        return 0

    # ------------------------------------------------------------ other functions

    def _may_call(self, *given: Any) -> bool | None:
        """redis.acl_check_cmd; None for what is no command."""
        try:
            word = _find(_words_of(given))
        except CommandError as error:
            return None if error.message == _UNKNOWN else True
        words = _words_of(given)
        if self._judge is not None and self._judge.refusal(
            request_keys.qualify(words, self.database) if self.database else words
        ):
            return False
        return word.parse is not None or word.name in _OWN

    def _set_protocol(self, version: int) -> None:
        self.protocol = version

    def _reason_to_end(self) -> bytes | None:
        """Say why the script has to end; None while it may go on."""
        if self._fatal is not None:
            return self._fatal
        if self._now_ms() <= self._ends_ms:
            return None
        return (
            f"ERR script took longer than {self._limit_ms} ms (timing.script_timeout_ms){_UNDONE}"
        ).encode()

    def _random(self) -> float:
        """Return the next of the numbers that follow from the entry's seed, below 1."""
        self._chance = (self._chance * _CHANCE_FACTOR + 0xB) & _CHANCE_MASK
        return float((self._chance >> 17) / (1 << 31))

    def _seed(self, number: float) -> None:
        self._chance = (int(number) & 0xFFFFFFFF) << 16 | 0x330E


def _words_of(given: tuple[Any, ...]) -> list[bytes]:
    """Return what a script has given as the words of a request.

    Raises:
        CommandError: One is neither a number nor a text, or there is none.
    """
    if not given:
        raise CommandError(_NO_WORDS)
    if _BYTES.issuperset(map(type, given)):
        return [*given]
    return [one if type(one) is bytes else _number_of(one) for one in given]


def _number_of(given: object) -> bytes:
    """Write a number as an argument."""
    if type(given) is int or type(given) is float:
        return format_number(given)
    raise CommandError(_WRONG_WORD)


def _find(words: list[bytes]) -> Word:
    """Return the command that a script asks for.

    Raises:
        CommandError: There is none, or not with so many words.
    """
    word = _WORDS.get(words[0])
    if word is None:
        name = words[0].upper()
        word = _WORDS.get(name)
        if word is None and len(words) > 1:
            word = _WORDS.get(b"%b|%b" % (name, words[1].upper()))
        if word is None:
            lacks_subcommand = len(words) == 1 and name in _CONTAINERS
            raise CommandError(_WRONG_COUNT if lacks_subcommand else _UNKNOWN)
    if not word.low <= len(words) <= word.high:
        raise CommandError(_WRONG_COUNT)
    return word


def _all_words() -> dict[bytes, Word]:
    """Return all commands by their names, which most scripts write in one case throughout."""
    found: dict[bytes, Word] = {}
    for row in ROWS:
        if row.is_container:
            continue
        name = row.name.encode()
        container = name.partition(b"|")[0]
        arity = shape_of(row).arity
        is_refused = "noscript" in row.flags or name in _ANSWERED_BY_NODE
        parse = None if is_refused else PARSERS.get(container)
        special = name in _OWN or name in _BLOCKING_PERHAPS or name in _WHOLE
        word = Word(
            container,
            abs(arity),
            arity if arity > 0 else 1 << 62,
            parse,
            parse is not None and not special and name not in ACTS,
            name in ACTS,
        )
        found[name] = found[name.lower()] = word
    return found


def _message_of(thrown: object) -> bytes:
    """Return the text of an error that came through Lua."""
    text = getattr(thrown, "text", None)
    if isinstance(text, bytes):
        return text
    return INTERNAL_ERROR.message.encode()


_WORDS: Final = _all_words()
