"""Every accepted difference from the replies of Redis and Valkey, with its reason.

An entry names the commands and both replies; keep it as narrow as possible. The full sweep fails on
an unused entry, so remove the entry together with the difference.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, NamedTuple

from raftkv.kv.catalog.databases import MARK
from raftkv.server.commands.registry import standard_commands
from tests.support.differential.replies import Failed
from tests.support.sweep.cases import LONG_NUMBER, NOT_UTF8, PREFIXED, WRITE_ONLY_KEY, Case
from tests.support.sweep.contexts import Context

ANY = "(?s).*"
# For `ours` or `theirs`: any non-error reply. If both use it, the types must match.
VALUE = ""
_WITHOUT_LOG = frozenset(
    spec.name.upper() for spec in standard_commands().all() if not hasattr(spec, "parse")
)

Condition = Callable[[Case, Context], bool]


class Difference(NamedTuple):
    """One accepted difference.

    Attributes:
        commands: Pattern for the command names, with a space before a subcommand.
        ours: Pattern for the beginning of our error, or `VALUE`.
        theirs: Likewise for Redis. None if the request is not sent to Redis, because we reject it
            and it would do harm there.
        when: An additional condition.
        in_contents: The difference is in the resulting keys, not in the reply.
        is_rare: The slow test may miss it: it needs one case in one context, or special timing.
    """

    reason: str
    commands: str
    ours: str = VALUE
    theirs: str | None = VALUE
    when: Condition = lambda _case, _context: True
    in_contents: bool = False
    is_rare: bool = False

    def covers(self, case: Case, context: Context, ours: Any) -> bool:
        """Whether this entry matches a case and our reply to it."""
        name = case.row.name.replace("|", " ")
        return (
            _matches(self.ours, ours)
            and re.fullmatch(self.commands, name) is not None
            and self.when(case, context)
        )

    def explains(self, case: Case, context: Context, theirs: Any, ours: Any) -> bool:
        """Whether it accounts for two replies that differ."""
        if self.ours == self.theirs == VALUE and type(ours) is not type(theirs):
            return False
        is_asked = self.theirs is not None
        return is_asked and _matches(self.theirs, theirs) and self.covers(case, context, ours)


def _matches(pattern: str, reply: Any) -> bool:
    if pattern == ANY or not isinstance(reply, Failed):
        return pattern in (ANY, VALUE)
    return pattern != VALUE and re.match(pattern, reply.text) is not None


def _odd(*words: bytes) -> Condition:
    return lambda case, _context: case.odd in words


def _with(*words: bytes) -> Condition:
    return lambda case, _context: any(word.upper() in words for word in case.words)


def _on_stream(case: Case, _context: Context) -> bool:
    return any(kind == "stream" for _, kind in case.keys)


def _is_answered_locally(case: Case, _context: Context) -> bool:
    return case.row.name in _WITHOUT_LOG or case.row.is_container


def _is_no_write(case: Case, _context: Context) -> bool:
    return not case.row.logged or "outside" in case.row.traits or "readonly" in case.row.flags


def _is_full(_case: Case, context: Context) -> bool:
    return context.is_full


def _is_restricted(_case: Case, context: Context) -> bool:
    return context.is_restricted


def _names_another_database(case: Case, context: Context) -> bool:
    return not context.database and any(word.startswith(MARK) for word in case.words)


_MINIMUM = b"%d" % -(2**63)
_NOT_IN_MULTI = "ERR Command not allowed inside a transaction"
_NOT_IN_SCRIPT = "ERR This Redis command is not allowed from script"
_NOT_ONCE = "ERR KV ONCE must wrap a write"
_DENIED = "NOPERM|ERR The user executing the script"
_OOM = "OOM |EXECABORT .*OOM"

# fmt: off
ACCEPTED = (
    Difference("a condition reveals the value, so it needs read access", "DELIFEQ",
               "NOPERM|ERR The user executing", when=_odd(WRITE_ONLY_KEY), is_rare=True),
    # Limits.
    Difference("values and replies are limited to less than in Redis", ANY,
               r".*\(limits\.value_bytes_max\)|ERR value is out of range, at most", None),
    Difference("a bit offset must be within limits.value_bytes_max", "(GET|SET)BIT|BITFIELD(_RO)?",
               "ERR bit offset is not", None, _odd(b"%d" % 2**31)),
    Difference("patterns are limited to 1024 bytes", ANY,
               "ERR pattern exceeds", None, _odd(LONG_NUMBER)),
    Difference("names of consumers and groups are limited", "XREADGROUP|X(AUTO)?CLAIM|XGROUP .*",
               "ERR name exceeds", None, _odd(LONG_NUMBER)),
    Difference("the slow log is limited to 100,000 entries", "CONFIG SET",
               "ERR CONFIG SET .* between 0 and 100000", ANY),
    Difference("names with the prefix of a database are reserved in database 0", ANY,
               "ERR in database 0, key names must not", None, _names_another_database),

    # Commands that transactions, scripts and sessions reject.
    Difference("a transaction takes no command that a node answers by itself", ANY,
               _NOT_IN_MULTI, None, _is_answered_locally),
    Difference("a transaction takes nothing that could stall every node, and no change of users",
               "LCS|EVAL_RO|EVALSHA_RO|FCALL_RO|ACL .*|KV .*", _NOT_IN_MULTI, None),
    Difference("a transaction stays in one database", "SELECT", "ERR SELECT inside MULTI", None),
    Difference("a script calls no command that a node answers by itself", ANY,
               _NOT_IN_SCRIPT, None, _is_answered_locally),
    Difference("a script calls no KV commands", "KV .*", _NOT_IN_SCRIPT, None),
    Difference("Redis 7.0 has no blocking commands in scripts", "B[LRZ].*|XREAD.*|WAIT",
               ANY, f"{_NOT_IN_SCRIPT}|ERR XREAD.* not allowed with BLOCK"),
    Difference("KV ONCE takes only writes", ANY, _NOT_ONCE, None, _is_no_write),
    Difference("without their options these are reads, which KV ONCE does not take",
               "H?GETEX|SORT|GEORADIUS|GEORADIUSBYMEMBER", _NOT_ONCE, None),

    # At maxmemory.
    Difference("arguments are checked before the memory", ANY, "ERR (?!internal)", _OOM, _is_full),
    Difference("without STORE these need no memory", "SORT|GEORADIUS|GEORADIUSBYMEMBER",
               ANY, _OOM, lambda case, context: context.is_full and b"STORE" not in case.words),
    Difference("Redis 7.0 queues no command at maxmemory, not even a read", ANY,
               ANY, _OOM, lambda _, context: context.is_full and context.wrapper == "multi"),
    Difference("as in Redis 8, the deadline of a field may be set at maxmemory", "HP?EXPIRE(AT)?",
               ANY, _OOM, _is_full),

    # Access rules.
    Difference("these could reveal any key, so they need a rule for all keys",
               "RANDOMKEY|CLIENT TRACKING", _DENIED, ANY, _is_restricted),
    Difference("a pattern with a database prefix could reveal keys of that database", "KEYS|SCAN",
               _DENIED, VALUE, _names_another_database, is_rare=True),
    Difference("both refuse patterns, but in a script with other words", "SORT(_RO)?",
               _DENIED, "ERR (BY|GET) option of SORT denied", is_rare=True),
    Difference("a script's permissions are checked before its commands", ANY,
               _DENIED, _NOT_IN_SCRIPT),
    Difference("no rule allows an unknown command inside KV ONCE", ANY,
               "NOPERM", "ERR unknown", lambda _, context: context.wrapper == "once"),
    Difference("Redis 7.0 does not check the key of PFMERGE without sources", "PFMERGE",
               _DENIED, None, lambda case, _: len(case.words) == 2, is_rare=True),
    Difference("rules match a declared key without its database prefix; its use is checked again",
               "EVAL.*|FCALL.*|ACL DRYRUN", ANY, ANY, _odd(PREFIXED)),

    # Replies that are free to differ.
    Difference("the choice is random", "SPOP|[SZ]RANDMEMBER|HRANDFIELD|RANDOMKEY|ACL GENPASS"),
    Difference("cursors are other numbers, and pages have other sizes", "[HSZ]?SCAN"),
    Difference("idle times come from two clocks", "XPENDING|XINFO CONSUMERS|XINFO STREAM"),
    Difference("streams are encoded in another way", "DUMP", when=_on_stream),
    Difference("streams are encoded in another way", "COPY|RENAME|RENAMENX",
               when=_on_stream, in_contents=True),
    Difference("trimming with ~ is exact", "XADD|XTRIM", when=_with(b"~"), in_contents=True),
    Difference("the last digit of a distance may differ", "GEO.*",
               when=_with(b"STOREDIST"), in_contents=True),
    Difference("Redis compresses the payload", "FUNCTION DUMP"),
    Difference("help texts are our own", ".* HELP|[A-Z]+", when=_with(b"HELP")),
    Difference(
        "While `default` needs no password, one with a colon is only tried as user:password.",
        "AUTH|HELLO",
        "WRONGPASS",
        when=lambda case, _context: b":" in (case.odd or b""),
    ),
    Difference(
        "they describe the server or the connection",
        "INFO|ROLE|TIME|LASTSAVE|LOLWUT|HELLO|WAIT|MODULE LIST|CLIENT (ID|INFO|LIST)|MEMORY .*"
        "|SLOWLOG (GET|LEN)|LATENCY (DOCTOR|HISTOGRAM)|COMMAND( INFO| DOCS| COUNT| LIST)?"
        "|ACL (LIST|GETUSER|CAT|LOG)|FUNCTION STATS|OBJECT (ENCODING|IDLETIME|REFCOUNT)",
    ),
    Difference("a snapshot may be under way on either side", "SAVE|BGSAVE",
               ANY, "ERR Background save already", is_rare=True),

    # Commands that behave differently in raftkv.
    Difference("that Redis is not in cluster mode", "CLUSTER.*|READONLY|READWRITE|ASKING",
               ANY, "ERR This instance has cluster support disabled"),
    Difference("Redis 7.0 has no room for WITHSCORE, misspelled or not", "Z(REV)?RANK",
               ANY, "ERR [wW]rong number of arg", lambda case, _: len(case.words) >= 4),
    Difference("the error names our own setting", "WAITAOF", "ERR WAITAOF cannot be used",
               "ERR (WAITAOF cannot be used|timeout is out of range)"),
    Difference("Redis repeats a name as it was typed", "CLIENT SETINFO", "ERR lib-", "ERR LIB-"),
    Difference("there is no file of users", "ACL (SAVE|LOAD)", ANY, "ERR This Redis inst"),
    Difference("there is no debugger", "SCRIPT DEBUG", ANY, "ERR SCRIPT DEBUG must be called"),
    Difference("there are no versions of the picture", "LOLWUT", VALUE, "ERR value is not an int"),
    Difference("flags are bulk strings, not simple strings", "FUNCTION LIST"),
    Difference("Redis repeats a name as it was typed", "CONFIG GET", when=_odd(b"DATABASES")),

    # Requests that are wrong or absurd on both sides.
    Difference("Redis 7.0 overflows when it negates this number", "LREM|LPOS", ANY, ANY,
               _odd(_MINIMUM)),
    Difference("Redis reads the number of keys loosely", "COMMAND GETKEYS", ANY, VALUE,
               _odd(b"%d" % (1 - 2**63), b"1e308")),
    Difference("Redis finds no client for an id below 1", "CLIENT LIST", "ERR Invalid client ID"),
    Difference("Redis overflows when it adds the time to live", "RESTORE",
               "ERR invalid expire time", VALUE, _odd(b"%d" % (2**63 - 1))),
    Difference("Redis has one text for numbers beyond 32 bits, and one for others",
               "SELECT|MOVE|COPY|SWAPDB", "ERR DB index is out of range",
               "ERR (value is out of range|invalid (first|second) DB index)"),
    Difference("Redis ignores a negative RETRYCOUNT", "XCLAIM", "ERR Invalid RETRYCOUNT", VALUE),
    Difference("there is no upper limit of COUNT, and its errors are those of any number",
               "XAUTOCLAIM", ANY, "ERR COUNT must be > 0"),
    Difference("Redis ignores a surplus argument, or takes a wrong IDLE for an id", "XPENDING",
               "ERR syntax error", ANY, _odd(NOT_UTF8, b"")),
    Difference("other words for a wrong number of arguments",
               "PUBSUB (SHARD)?CHANNELS|SLOWLOG GET|CLIENT PAUSE|CONFIG SET",
               "ERR (wrong number of arguments|CLIENT PAUSE mode)",
               "ERR (unknown subcommand or wrong number|syntax error)"),
    Difference("other words for a version that does not exist", "HELLO",
               "NOPROTO", "ERR Protocol version is not"),
)
# fmt: on


def same_but_for_quotation(case: Case, theirs: Any, ours: Any) -> bool:
    """Whether two errors differ only in how they quote an odd argument.

    Redis cuts it at a NUL. We shorten a long one, and replace bytes that are not UTF-8 if the text
    goes through the log.
    """
    if not (isinstance(theirs, Failed) and isinstance(ours, Failed)):
        return False
    quoted = re.compile(r"(?s)(k:|\udcfe|\ufffd|\?|9999).*|(?<=near ').*")
    is_same = quoted.sub("", theirs.text) == quoted.sub("", ours.text)
    return is_same and case.odd in (NOT_UTF8, PREFIXED, LONG_NUMBER)
