"""Compares two replies to one request, as far as Redis specifies them.

Unordered results may differ in order, and times by the delay between the two servers.
`side_by_side` checks random choices by membership.
"""

from __future__ import annotations

import re
from typing import Any

import msgspec

from raftkv.config.schema import Limits
from raftkv.kv.commands.hash_value import Hash
from raftkv.kv.commands.sets import Set
from raftkv.kv.rdb.dump_restore import TYPE_STRING, parse_restore
from tests.support.differential.replies import Double, Failed, Map

# The two servers read the clock at slightly different times.
TOLERANCE_MS = 1000

# The commands that reply with times, and their units.
_UNITS_MS = {
    **dict.fromkeys(("ttl", "expiretime", "httl", "hexpiretime"), 1000),
    **dict.fromkeys(("pttl", "pexpiretime", "hpttl", "hpexpiretime"), 1),
}
_UNORDERED = frozenset(
    (
        "keys",
        "smembers",
        "sinter",
        "sunion",
        "sdiff",
        "hkeys",
        "hvals",
        "sscan",
        "command",
        "geosearch",
        "georadius",
        "georadius_ro",
        "georadiusbymember",
        "georadiusbymember_ro",
    )
)
# Commands that reply with pairs in unspecified order.
_UNORDERED_PAIRS = frozenset(("hgetall",))

# Errors of newer servers, with the words of Redis 7.0 that raftkv keeps.
_REWORDED = {
    "NOPERM No permissions to access a key": (
        "NOPERM this user has no permissions to access one of the keys used as arguments"
    ),
    "ERR ACL failure in script: No permissions to access a key": (
        "ERR The user executing the script can't access at least one of the keys mentioned in the "
        "command arguments"
    ),
    "ERR Wrong number of args calling command from script": (
        "ERR Wrong number of args calling Redis command from script"
    ),
    "ERR Unknown command called from script": "ERR Unknown Redis command called from script",
    "ERR timeout is out of range": "ERR timeout is negative",
}
# Commands that refuse the same requests in other words: patterns of the name, of our
# error and of theirs.
_OTHER_WORDS = (
    ("delex", "ERR syntax error", "ERR (wrong number of arguments|Invalid condition|Key should)"),
    ("delex", "WRONGTYPE", "ERR Key should be of string type"),
    (
        "h[gs]etex",
        "ERR (wrong number of arguments|The `numfields`|Mandatory argument|Number of fields)",
        "ERR (wrong number of arguments|unknown argument|invalid number of fields)",
    ),
    ("hp?(expire(at|time)?|ttl)|hpersist|h[gs]etex|hgetdel", "ERR (?!internal)", "WRONGTYPE"),
    ("hsetex", r"ERR unknown argument: .*\?", "ERR unknown argument"),  # not UTF-8, inside MULTI
    ("xnack", "ERR (?!internal)", "NOGROUP|WRONGTYPE"),  # arguments are checked first
    ("xdelex|xackdel", "ERR (?!internal)", "WRONGTYPE"),
    ("xreadgroup", "ERR Unbalanced XREAD list", "ERR Unbalanced 'xreadgroup' list"),
    ("x.*", "NOGROUP .*\0", "NOGROUP"),  # Redis cuts a name at a NUL
)

# Known differences from Redis, each with its reason. At most fifteen.
EXCEPTIONS = {
    "encoding": "OBJECT ENCODING follows from the present content; in Redis a collection "
    "that has grown never goes back, and an integer that APPEND made is raw",
    "freq and idletime": "no access times are kept, which Redis would keep on each node alone",
    "memory": "MEMORY USAGE estimates the memory of this store, not that of Redis",
    "value limits": "error texts of sizes name the setting that limits them",
    "dbsize": "dead keys are never counted, while Redis counts them until it removes them",
    "random": "other choices are made; they are checked by membership and number",
    "names": "ranges of names are compared among equal scores only, as Redis defines them",
    "negative zero": "a score of -0 becomes 0; Redis does so in small sorted sets only",
    "nul in order": "SORT ALPHA compares whole elements, Redis up to a NUL unless it stores them",
    "keys in transactions": "KEYS inside MULTI is sorted, so that all nodes agree",
    "watch of nothing": "a watched key that was absent and is absent again has not changed: EXEC "
    "is decided by the revisions of what is there",
    "cursors": "cursors are other numbers; whole scans are compared",
}
assert len(EXCEPTIONS) <= 15


def pairs(flat: list[Any]) -> list[tuple[Any, Any]]:
    """Group a flat list into pairs."""
    return list(zip(flat[::2], flat[1::2], strict=True))


def with_plain_zeros(reply: Any) -> Any:
    """Replace negative zeros in the reply to a sorted set command."""
    if reply in (b"-0", Double(b"-0")):
        return Double(b"0") if isinstance(reply, Double) else b"0"
    if isinstance(reply, list | tuple):
        return type(reply)(map(with_plain_zeros, reply))
    return reply


def up_to_nul(element: bytes | None) -> bytes | None:
    """Return the part before the first NUL, which is all that Redis compares in ALPHA order."""
    return None if element is None else element.split(b"\0", 1)[0]


def restored(payload: bytes) -> Any:
    """Decode a DUMP payload, because one value can have several encodings."""
    type_code, packed = parse_restore([b"", b"", b"0", payload], Limits())[-2:]
    if type_code == TYPE_STRING:
        return packed
    items = msgspec.msgpack.decode(packed)
    if type_code == Hash.type_code:
        items = pairs(items)
    return type_code, sorted(items) if type_code in (Hash.type_code, Set.type_code) else items


def with_long_scores(reply: Any) -> Any:
    """Write the numbers in a reply with 17 digits, which servers after Redis 7.0 no longer do."""
    if isinstance(reply, list | tuple):
        return type(reply)(map(with_long_scores, reply))
    if isinstance(reply, Double):
        return Double(with_long_scores(reply.text))
    is_number = isinstance(reply, bytes) and re.fullmatch(rb"-?\d+(\.\d+)?(e[-+]\d+)?", reply)
    return b"%.17g" % float(reply) if is_number else reply


def _same_error(name: str, expected: str, actual: str) -> bool:
    if "limits." in actual:
        return actual.partition(" (")[0] == expected.partition(" (")[0]
    return actual in (expected, _REWORDED.get(expected)) or any(
        re.fullmatch(names, name) and re.match(ours, actual) and re.match(theirs, expected)
        for names, ours, theirs in _OTHER_WORDS
    )


def _same_times(expected: Any, actual: Any, tolerance: int) -> bool:
    if type(expected) is type(actual) is list and len(expected) == len(actual):
        return all(_same_times(*two, tolerance) for two in zip(expected, actual, strict=True))
    if type(expected) is type(actual) is int and min(expected, actual) > 0:
        return abs(expected - actual) <= tolerance
    return bool(expected == actual)


def same(name: str, expected: Any, actual: Any, tolerance_ms: int = TOLERANCE_MS) -> bool:
    """Whether our reply to a request matches that of Redis."""
    if type(expected) is not type(actual):
        # For a missing key, Redis reads neither these ids nor the condition of DELEX.
        if name in ("xdelex", "xackdel") and isinstance(actual, Failed):
            return actual.text.startswith("ERR Invalid stream ID") and set(expected) == {-1}
        return (name, expected, actual) == ("delex", 0, Failed("ERR syntax error"))
    if isinstance(actual, Failed):
        return _same_error(name, expected.text, actual.text)
    if name in _UNITS_MS:
        return _same_times(expected, actual, tolerance_ms // _UNITS_MS[name])
    if name in ("sort", "sort_ro") and isinstance(actual, list):
        return [up_to_nul(one) for one in expected] == [up_to_nul(one) for one in actual]
    if name == "dump" and isinstance(actual, bytes):
        return bool(expected == actual) or restored(expected) == restored(actual)
    if name in _UNORDERED and isinstance(actual, list):
        return sorted(expected, key=repr) == sorted(actual, key=repr)
    if name in _UNORDERED_PAIRS and isinstance(actual, list):
        return sorted(pairs(expected)) == sorted(pairs(actual))
    if isinstance(actual, Map):
        return dict(pairs(expected)) == dict(pairs(actual))
    return bool(expected == actual)
