"""Valid requests for every command, derived from its syntax in the catalogue.

A command gets one example without options, and one more for each option and alternative. An
argument gets its value by name, and a key holds the type of the command's group. If such an example
fails, which `test_cases.py` reports, the command's row lists its own.
"""

from __future__ import annotations

import hashlib
import shlex
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from raftkv.kv.catalog.syntax import Argument, arguments_of
from raftkv.kv.catalog.table import Row
from raftkv.kv.rdb.dump_restore import seal

SCRIPT = b"return {KEYS[1], ARGV[1]}"
LIBRARY = b"""#!lua name=library
redis.register_function{
  function_name = 'echo', flags = {'no-writes'},
  callback = function(keys, arguments) return {keys[1], arguments[1]} end}"""

# Requests that create a key of each type; `None` stands for the key.
FIXTURES = {
    "string": [("SET", None, "10")],
    "hash": [("HSET", None, "m", "10", "n", "20")],
    "list": [("RPUSH", None, "m", "n", "m")],
    "set": [("SADD", None, "m", "n")],
    "sorted-set": [("ZADD", None, "1", "m", "1", "n")],
    "stream": [
        ("XADD", None, "1-1", "m", "10"),
        ("XADD", None, "2-1", "n", "20"),
        ("XGROUP", "CREATE", None, "m", "0"),
        ("XCLAIM", None, "m", "m", "0", "1-1", "FORCE", "JUSTID"),
    ],
    "geo": [("GEOADD", None, "1", "1", "m", "1.001", "1.002", "n")],
    "hyperloglog": [("PFADD", None, "m", "n")],
    "json": [("JSON.SET", None, "$", '{"n":1,"s":"a","b":true,"a":[1,2,3]}')],
    "numbers": [("RPUSH", None, "3", "1", "2")],
}
# The types that every compared server has.
TYPES = ("string", "hash", "list", "set", "sorted-set", "stream")

# By `COMMAND argument`, `group argument` or `argument`; the default is 1.
VALUES = {
    **dict.fromkeys(("member", "field", "element", "value", "pivot", "group", "consumer"), "m"),
    **dict.fromkeys(("message", "name", "argument", "password", "event", "option"), "m"),
    **dict.fromkeys(("channel", "shardchannel"), "k:channel"),
    **dict.fromkeys(("cursor", "first", "offset", "min", "start", "replicas"), "0"),
    **dict.fromkeys(("seconds", "milliseconds", "ttl"), "9000000"),
    "unix-seconds": "9000000000",
    "unix-milliseconds": "9000000000000",
    "count": "2",
    "pattern": "k:*",
    "prefix": "k:",
    "kind": "string",
    "unit": "km",
    "username": "other",
    "script": SCRIPT,
    "digest": hashlib.sha1(SCRIPT).hexdigest(),
    "function": "echo",
    "library": "library",
    "code": LIBRARY.replace(b"library", b"second").replace(b"echo", b"second"),
    "payload": seal(b"\x00\x01m", 10),
    "FUNCTION|RESTORE payload": seal(b"", 10),
    "bitmap type": "u8",
    **dict.fromkeys(("list seconds", "sorted-set seconds"), "0.001"),
    "stream milliseconds": "0",
    **dict.fromkeys(("XREAD milliseconds", "XREADGROUP milliseconds"), "1"),
    **dict.fromkeys(("stream id", "XTRIM threshold"), "1"),
    **dict.fromkeys(("XADD id", "XSETID id"), "3-1"),
    **dict.fromkeys(("XACK id", "XDEL id", "XCLAIM id"), "1-1"),
    "XGROUP|CREATE group": "new",
    "stream end": "9",
    **dict.fromkeys(("SORT pattern", "SORT_RO pattern"), "k:*"),
    **{f"{name} min": "[m" for name in ("ZLEXCOUNT", "ZREMRANGEBYLEX")},
    **{f"{name} max": "[z" for name in ("ZLEXCOUNT", "ZREMRANGEBYLEX")},
    **{f"{name} min": "[m" for name in ("ZRANGEBYLEX", "ZREVRANGEBYLEX")},
    **{f"{name} max": "[z" for name in ("ZRANGEBYLEX", "ZREVRANGEBYLEX")},
    "sentinel name": "raftkv",
    "CLIENT|LIST type": "pubsub",
    "connection id": "999999999",
    "category": "geo",
    "section": "cluster",
    "CONFIG|GET pattern": "databases",
    "kv database": "3",
    "KV|RANGE start": "k:",
    "KV|RANGE end": "k;",
    "KV|WATCH name": "k:1",
}
# Examples that depend on the sweep's cluster, in the notation of the command table. The client
# fills in the ids in `<>`.
WRITTEN = {
    "COMMAND": ["", "COUNT"],
    "HELLO": ["", "2", "3 AUTH default m SETNAME m"],
    "AUTH": ["default m"],
    "CLIENT|KILL": ["ID 999999999", "USER other SKIPME yes", "TYPE pubsub", "ADDR m LADDR m"],
    # Redis would not accept CLIENT UNPAUSE during a long pause of all commands.
    "CLIENT|PAUSE": ["0 WRITE"],
    "CLIENT|TRACKING": [
        "ON", "OFF", "ON REDIRECT 999999999", "ON BCAST PREFIX k: NOLOOP", "ON OPTIN", "ON OPTOUT",
    ],
    "COMMAND|INFO": ["get"],
    "COMMAND|DOCS": ["get"],
    "COMMAND|GETKEYS": [
        "SET k:1 m", "ZUNIONSTORE k:new 1 k:1", "XREAD STREAMS k:1 0", "SORT k:1 STORE k:new",
        "EVAL m 1 k:1",
    ],
    "COMMAND|GETKEYSANDFLAGS": ["SET k:1 m"],
    "COMMAND|LIST": ["FILTERBY MODULE m", "FILTERBY ACLCAT geo", "FILTERBY PATTERN hgeta*"],
    "ACL|SETUSER": ["other on ~k:* &k:* +get"],
    "ACL|DRYRUN": ["other GET k:1"],
    "CONFIG|SET": ["slowlog-max-len 128"],
    "SCRIPT|DEBUG": ["NO"],
    "RAFT|READS": ["", "linearizable", "lease", "bounded 9000", "stale", "default"],
    "RAFT|ROUTING": ["", "proxy", "redirect"],
    "RAFT|CACHE": ["REMOVE 14 page:"],
    "RAFT|DBLIMIT": ["14", "14 0"],
    # No single variation has both the right number and a fence.
    "RAFT|MOVESET": ["9 0 0 m m"],
    "RAFT|CONFIG": ["SET notify-keyspace-events A", "RESET notify-keyspace-events"],
    "RAFT|BACKUP": ["READ 0 0", "LOG 0", "ENCRYPTED", "DONE ARCHIVE 1"],
    "RAFT|AFTER": ["1/1"],
    # No such member and no such address: the cluster keeps its members and its leader.
    "RAFT|MEMBER": ["REMOVE n9", "PROMOTE n9", "DEMOTE n9", "ADD n9 : :", "MOVE n9 : :"],
    "RAFT|TRANSFER": ["n9"],
    "RAFT|ON": ["n1 SLOWLOG LEN", "@leader RAFT STATUS", "* CLIENT LIST"],
    "KV|TXN": [
        "1 k:1 VALUE = 10 1 3 SET k:2 m 1 2 GET k:1", "1 k:1 VERSION > 9 0 1 2 DEL k:1",
    ],
    "KV|EXEC": ["1 k:new 0 2 3 SET k:1 m 2 GET k:2"],
    "KV|LEASE": [
        "GRANT 1000", "GRANT 1000 ID <new-lease>", "KEEPALIVE <lease>", "REVOKE <lease>",
        "TTL <lease> KEYS", "LIST", "ATTACH <lease> k:1", "DETACH k:1",
    ],
    "KV|SET": ["k:1 m LEASE <lease>", "k:1 m LEASE <lease> XX GET PX 9000000"],
    "KV|EVAL": ["3 EVAL 'return KEYS[1]' 1 k:1 m", "3 FCALL echo 1 k:1 m"],
    "KV|EVAL_RO": ["3 EVAL_RO 'return KEYS[1]' 1 k:1 m", "3 FCALL_RO echo 1 k:1 m"],
    "KV|ONCE": ["<session> 1 1 INCR k:1"],
    "KV|OUTCOME": ["<session> 1"],
    "KV|SESSION": [
        "OPEN TTL 1000", "KEEPALIVE <session>", "INFO <session>", "LIST", "CLOSE 999999999",
    ],
}  # fmt: skip


class Word(NamedTuple):
    """One argument of an example.

    Attributes:
        role: `token` for a literal keyword, `key` or `value`.
        is_varied: Whether the sweep replaces it; False if an earlier example has the same argument.
    """

    text: bytes
    role: str
    is_varied: bool = True


def type_of(row: Row) -> str:
    """Return the entry of `FIXTURES` for the keys of a command."""
    if row.name.startswith("SORT"):
        return "numbers"
    return row.group if row.group in FIXTURES else "string"


def examples(row: Row, *, repeated: bool = False) -> list[list[Word]]:
    """Return valid requests, each with the name of the command.

    With `repeated`, a repeating group that has a key occurs three times.
    """
    name = [Word(part.encode(), "token") for part in row.name.split("|")]
    if row.is_container:
        return [[*name, Word(b"HELP", "token")]]
    if written := WRITTEN.get(row.name, row.examples):
        forms = [[_written(word) for word in shlex.split(line)] for line in written]
    else:
        arguments = arguments_of(row.syntax)
        if repeated:
            arguments = [copy for one in arguments for copy in _repeated(one)]
        forms = [_with_values(row, form) for form in _forms(arguments)]
    known = [word._replace(is_varied=False) for word in name]
    return [[*(known if number else name), *form] for number, form in enumerate(forms)]


def _repeated(argument: Argument) -> list[Argument]:
    if argument.is_multiple and any(one.kind == "key" for one in (argument, *argument.parts)):
        return [argument._replace(is_multiple=False, is_optional=False)] * 3
    if argument.token == "WEIGHTS":
        return [Argument("weights", "block", (Argument("weight", "string"),) * 3, "WEIGHTS", True)]
    return [argument]


def _written(text: str) -> Word:
    if text == "PAYLOAD":
        return Word(VALUES["payload"], "value")
    if text in ("k:1", "k:2", "k:new"):
        return Word(text.encode(), "key")
    # Failed logins are deliberately slow, so treat the user name as a token, with few variations.
    is_token = text.isupper() or text == "default"
    return Word(text.encode(), "token" if is_token else "value")


def _forms(arguments: Sequence[Argument]) -> list[list[Word]]:
    """Return the shortest form and one per other choice; arguments have their names as text."""
    choices = [list(_choices(argument)) for argument in arguments]
    forms = [[word for one in choices for word in one[0]]]
    shared = [[word._replace(is_varied=False) for word in one[0]] for one in choices]
    for place, one in enumerate(choices):
        if place and arguments[place - 1].name == "numkeys" and arguments[place].kind == "block":
            # Only a second group shows the distance between the keys.
            one.append([*shared[place], *one[0]])
        for other in one[1:]:
            parts = [*shared[:place], other, *shared[place + 1 :]]
            forms.append([word for part in parts for word in part])
    return forms


def _choices(argument: Argument) -> Iterator[list[Word]]:
    if argument.is_optional:
        yield []
    token = [Word(argument.token.encode(), "token")] if argument.token else []
    if argument.kind == "block":
        forms = _forms(argument.parts)
    elif argument.kind == "oneof":
        forms = [form for part in argument.parts for form in _choices(part)]
    else:
        is_key = argument.kind == "key" or argument.name == "stream"
        is_key = is_key and argument.name != "shardchannel"
        role = "key" if is_key else "token" if argument.kind == "token" else "value"
        forms = [[Word(argument.name.encode(), role)]]
        if is_key and argument.is_multiple and argument.name != "stream":
            forms.append([forms[0][0]._replace(is_varied=False), *forms[0]])
    for form in forms:
        yield [*token, *form]


def _with_values(row: Row, form: list[Word]) -> list[Word]:
    words, keys = [], 0
    for place, word in enumerate(form):
        name = word.text.decode()
        if word.role == "token" or name.isdigit():
            value = name
        elif name in ("destination", "new-key"):
            value = "k:new"
        elif word.role == "key":
            keys += 1
            value = f"k:{keys}"
        elif name == "numkeys":
            value = str(sum(one.role == "key" for one in form[place:]))
        else:
            known = (f"{row.name} {name}", f"{row.group} {name}", name)
            value = next((VALUES[one] for one in known if one in VALUES), "1")
        words.append(word._replace(text=value.encode() if isinstance(value, str) else value))
    return words
