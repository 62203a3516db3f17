"""Writes small logs whose state hashes depend on a rule that a later cluster version changed.

    python -m tests.tools.golden.write_old_rules tests/golden/kv/old-rules-8.bin

It runs this file in a checkout of each release, so the release parses, applies and hashes its own
logs. Every release with a rule logs it plainly, and the last one also inside each wrapper. The last
release of all then adds logs in which SET_LEVEL shares an entry with an earlier rule's commands. It
ends every log with two entries: one raises the cluster version, and one reads the content back.

File format: an XZ-compressed MessagePack map from `RULE/VERSION/VARIANT` to `[[payload, state
hash], ...]`. VERSION is the cluster version at which the log begins.
"""

import importlib
import lzma
import os
import random
import shlex
import struct
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import msgspec

START_MS = 1_700_000_000_000
GATEWAY_OWNER = MISSING_SINCE = 1 << 62
CALL = b"return redis.pcall(unpack(ARGV))"
# The first cluster version that can log a command inside each wrapper.
WRAPPERS = {"exec": 1, "txn": 1, "once": 2, "script": 3, "chunked": 3, "gateway": 5}
# The modules that have held each name, newest first.
PLACES = {
    "CommandError": "errors",
    "Limits": "config.schema config",
    "KvStore": "kv.store",
    "Opcode": "kv.catalog.opcodes kv.commands",
    "encode_batch": "kv.apply.batch_codec kv.codec",
    "standard_commands": "server.commands.registry server.command_set",
    "qualify": "kv.catalog.request_keys kv.key_places",
    "prefix_of": "kv.catalog.databases kv.databases",
    "PreparedRequest": "kv.commands.acl kv.access_commands",
    "cut": "kv.apply.chunked_commands kv.parts",
    "has_script": "kv.lua.dry_run kv.rehearsal",
    "Scripting": "kv.lua.effects kv.scripting",
    "ScriptClock": "kv.lua.effects",
    "Clockwork": "kv.scripting",
}
# The names of the release that runs this file.
release = SimpleNamespace()
# For each rule: the function that logs it, its first and last cluster version, and its wrappers.
RULES = {}


def import_release(version):
    release.version = version
    for name, modules in PLACES.items():
        setattr(release, name, None)
        for module in modules.split():
            with suppress(ImportError, AttributeError):
                setattr(release, name, getattr(importlib.import_module(f"raftkv.{module}"), name))
                break
    release.table = release.standard_commands()


def op(name, *operands):
    return (int(release.Opcode[name]), *operands)


def split(request):
    """Split a request as a shell does; `<3>` stands for the prefix of database 3."""
    if not isinstance(request, str):
        return request
    words = [word.encode() for word in (shlex.split if "'" in request else str.split)(request)]
    return [
        word.replace(b"<3>", release.prefix_of(3)) if b"<3>" in word else word for word in words
    ]


def counted(requests):
    words = [split(one) for one in requests]
    return [b"%d" % len(words), *(word for one in words for word in (b"%d" % len(one), *one))]


def transaction(*requests):
    return [b"KV", b"EXEC", b"0", *counted(requests)]


def script(text):
    return [b"EVAL", text.encode(), b"0"]


def parse(request, database=0):
    """Return the command for a request, or None if the release refuses it before the log."""
    if type(request) is tuple:
        return request
    words = split(request)
    try:
        release.table.resolve(words)
        words = release.qualify(words, database) if database else words
        prepared = (release.PreparedRequest or list)(words)
        return release.table.resolve(words).parse(prepared, release.Limits())
    except release.CommandError, AttributeError:
        return None


class NotLoggableError(Exception):
    """The release cannot log these commands in this wrapper."""


class Log:
    """A store of the running release, and the entries that it has applied.

    Attributes:
        wrapper: What `probe` puts around its requests.
        switch: Whether the first `probe` raises the version "before" or "after" its requests.
    """

    def __init__(self, version, wrapper="plain", switch=None):
        self.version, self.wrapper, self.switch = version, wrapper, switch
        self.store, self.entries, self.now_ms, self.number = release.KvStore(), [], 0, 0
        self.append([op("SET_LEVEL", version)] if version >= 3 else [])
        if wrapper == "once":
            (self.session,) = self.send("KV SESSION OPEN TTL 600000")
        elif wrapper == "gateway":
            self.open_gateway_session()

    def open_gateway_session(self):
        (session,) = self.append([op("SESSION_OPEN", 600_000, GATEWAY_OWNER)])
        self.session = struct.pack("<q?", session, False)

    def send(self, *requests, database=0):
        """Apply requests as one entry, and return their results."""
        commands = [parse(one, database) for one in requests]
        assert None not in commands, requests[commands.index(None)]
        return self.append(commands)

    def probe(self, *requests, database=0):
        """Apply the requests that meet the rule, as one entry."""
        requests = [split(one) for one in requests if parse(one, database)]
        if self.wrapper == "exec":
            requests = [transaction(*requests)]
        elif self.wrapper == "txn":
            requests = [[b"KV", b"TXN", b"0", *counted(requests), b"0"]]
        elif self.wrapper == "script":
            requests = [[b"EVAL", CALL, b"0", *one] for one in requests]
        commands = [
            command
            for request in requests
            for command in self.wrapped(request, parse(request, database), database)
        ]
        if not commands:
            raise NotLoggableError
        raised = op("SET_LEVEL", self.version + 1) if self.switch else None
        if self.switch == "before":
            commands = [parse("SET switch 1"), raised, *commands]
        elif self.switch == "after":
            commands = [*commands, raised, parse("SET switch 1")]
        self.append(commands)
        self.version, self.switch = self.version + bool(self.switch), None

    def wrapped(self, request, command, database):
        if command is None:
            return []
        self.number += 1
        if self.wrapper == "once":
            head = split(f"KV ONCE {self.session} {self.number} 1")
            command = parse([*head, *request], database)
            return [command, command] if command else []
        if self.wrapper == "gateway":
            return [op("ONCE", self.session, self.number, 1, *command)] * 2
        if self.wrapper == "chunked":
            (command,) = self.rehearsed([command])
            parts = [*release.cut(command, self.number, lambda: 600)]
            count = (len(parts),) if self.version >= 6 else ()
            return [*parts, op("WHOLE", self.number, *count)]
        return [command]

    def stamp(self):
        return START_MS + self.now_ms, self.now_ms, len(self.entries)

    def rehearsed(self, commands):
        """Return the commands with the effects of their scripts in place of the scripts."""
        if release.version < 3 or not any(map(release.has_script, commands)):
            return commands
        clock = (release.ScriptClock or release.Clockwork)(lambda: 0, 1)
        start = getattr(self.store, "start_dry_run", None) or self.store.rehearse
        dry_run = start(release.Scripting(release.Limits(), clock), self.stamp(), self.version)
        # Those of a forwarded script are logged with its reply; the others may become an EXEC.
        option = "keeps_answer" if release.version == 3 else "logs_reply"
        options = {option: self.wrapper != "script"}
        commands = [dry_run.perform(one, **options).command for one in commands]
        dry_run.close()
        return commands

    def append(self, commands):
        self.now_ms += 7
        batch_format = (1,) if self.version == 1 < release.version else ()
        payload = release.encode_batch(*self.stamp(), self.rehearsed(commands), *batch_format)
        try:
            results = self.store.apply(len(self.entries) + 1, payload)
        except UnicodeEncodeError:
            # 0.2.0 stops at an error text that is not UTF-8.
            raise NotLoggableError from None
        if self.store.alarms:
            raise NotLoggableError
        self.entries.append((payload, self.store.state_hash))
        return results

    def fill(self, count, database=0):
        self.send("MSET " + " ".join(f"{n} v" for n in range(count)), database=database)

    def leave_expired_keys(self):
        """Let more keys expire than the next entry removes on its own."""
        self.send(*(f"SET due{number} v PX 100" for number in range(700)))
        self.now_ms += 1000


def rule(first, last, wrappers=tuple(WRAPPERS)):
    def register(function):
        RULES[function.__name__] = (function, first, last, wrappers)

    return register


# ------------------------------------------------------------ until versions 1 and 2


@rule(1, 1)
def kv_get_without_type(log):
    log.send("SET a 1", "RPUSH l x")
    log.probe("KV GET a", "KV GET l", "KV GET missing")


@rule(1, 2)
def idletime_is_an_error(log):
    log.send("SET a 1")
    log.probe("OBJECT IDLETIME a", "OBJECT IDLETIME missing")


# ------------------------------------------------------------ until version 3


@rule(3, 3, ("chunked",))
def script_effects_need_room(log):
    """The store has become full since the script's dry run."""
    write = script("return redis.call('SET', 'a', 'v')")
    commands = log.rehearsed([parse(write), parse(transaction(write))])
    log.send("SET b 1")
    log.append([op("LIMIT_DATASET", 1)])
    log.probe(*commands)


@rule(3, 3, ("once", "chunked"))
def script_effects_in_a_transaction_expire_keys(log):
    log.leave_expired_keys()
    log.probe(transaction("SET a 1", script("for n = 1, 5 do redis.call('INCR', 'b') end")))


@rule(1, 3, ("exec", "txn"))
def unlimited_results(log):
    log.send("SETRANGE big 4000000 x")
    log.probe(*["COPY big copy REPLACE"] * 18, *["GETSET copy x", "COPY big copy REPLACE"] * 18)
    log.send("DEL big copy")
    if log.version >= 2:
        log.append([op("COMPACT", log.store.revision, 10_000, 64 << 20)])


@rule(2, 3, ("exec", "txn"))
def unlimited_overshoot(log):
    log.send("SETRANGE big 4000000 x")
    log.append([op("LIMIT_DATASET", 5_000_000)])
    copies = [f"copy{number}" for number in range(20)]
    requests = [*(f"COPY big {one}" for one in copies), "SET a 1", "DEL " + " ".join(copies)]
    log.probe(*([transaction(*requests)] if log.wrapper == "plain" else requests))
    log.send("FLUSHALL")


@rule(3, 3)
def swapdb_moves_reserved_names(log):
    log.send("SET <3>a 1", "SET b 2", database=5)
    log.probe("SWAPDB 0 5")


@rule(3, 3)
def swapdb_expires_its_target(log):
    log.send("SET a new", "SET b new", database=3)
    log.send("SET b old PX 500", database=5)
    log.leave_expired_keys()
    log.probe("SWAPDB 3 5")


@rule(3, 3)
def sort_reads_other_databases(log):
    log.send("SET a 2", "SET b 1", database=3)
    log.send("RPUSH l <3>a <3>b")
    log.probe("SORT l BY * GET * STORE o", "SORT l BY *", "SORT_RO l ALPHA GET *")


@rule(3, 3)
def long_names_in_stream_errors(log):
    long = "n" * 1100
    log.send("XADD s 1 f v")
    log.probe(
        f"XREADGROUP GROUP {long} c STREAMS s >",
        f"XCLAIM {long} g c 0 1",
        f"XGROUP CREATECONSUMER s {long} c",
        f"XPENDING s {long}",
    )


@rule(3, 3)
def long_user_in_dryrun_errors(log):
    log.probe(f"ACL DRYRUN {'n' * 1100} GET a")


@rule(3, 3)
def long_command_in_dryrun_errors(log):
    log.probe(f"ACL DRYRUN default {'n' * 1100}")


@rule(3, 3)
def randomkey_from_one_bucket(log):
    log.fill(50, 3)
    log.fill(50)
    log.probe(*["RANDOMKEY"] * 8, database=3)
    log.probe(*["RANDOMKEY"] * 8)


def lex_ranges(draw):
    for _ in range(12):
        low, high = sorted(draw.sample(range(1000), 2))
        yield f"[{low:03} ({high:03}"


@rule(1, 3)
def lex_search_by_tree(log):
    draw = random.Random(1)
    log.send("ZADD z " + " ".join(f"{draw.randrange(9)} {n:03}" for n in range(700)))
    ranges = [*lex_ranges(draw)]
    log.probe(
        *(f"ZLEXCOUNT z {one}" for one in ranges),
        *(f"ZRANGEBYLEX z {one} LIMIT 0 2" for one in ranges),
        *(f"ZRANGESTORE o z {one} BYLEX" for one in ranges[:4]),
        *(line for one in ranges for line in ("COPY z b REPLACE", f"ZREMRANGEBYLEX b {one}")),
    )


@rule(1, 3)
def tree_shape_after_zadd(log):
    draw = random.Random(2)
    log.send("ZADD z " + " ".join(f"{draw.randrange(9)} {n:03}" for n in range(0, 1000, 2)))
    names = draw.sample(range(1000), 600)
    log.probe(
        *(
            "ZADD z " + " ".join(f"{draw.randrange(9)} {n:03}" for n in names[first:end])
            for first, end in ((0, 200), (200, 240), (240, 290), (290, 540), (540, 600))
        )
    )
    log.send(*(f"ZLEXCOUNT z {one}" for one in lex_ranges(draw)))


@rule(1, 3)
def tree_shape_after_zrem(log):
    draw = random.Random(3)
    log.send("ZADD z " + " ".join(f"{draw.randrange(9)} {n:03}" for n in range(1000)))
    names = [f"{n:03}" for n in draw.sample(range(1000), 400)]
    log.probe("ZREM z " + " ".join(names[:350]), "ZREM z " + " ".join(names[350:]))
    log.send(*(f"ZLEXCOUNT z {one}" for one in lex_ranges(draw)))


@rule(2, 3, ("exec", "once", "chunked"))
def history_is_not_trimmed_before_a_read(log):
    log.append([op("COMPACT", 0, 500, 2000)])
    writes = [f"SET a {str(number) * 300}" for number in range(60)]
    if log.wrapper == "exec":
        log.wrapper, writes = "plain", [transaction(one) for one in writes]
    log.probe(*writes, "KV HISTORY", "KV GET a REV 3", "SET b 1")


@rule(2, 3)
def history_keeps_whole_strings(log):
    log.send(f"SET a {'x' * 3000}")
    log.probe("APPEND a y", "SETRANGE a 5 z", "SETBIT a 9 0")


@rule(2, 3)
def history_keeps_whole_collections(log):
    many = " ".join(f"{number} {number}" for number in range(300))
    log.send(f"RPUSH l {many}", f"HSET h {many}", f"ZADD z {many}", f"SADD b {many}")
    log.probe("RPUSH l x", "LPOP l", "HSET h f v", "ZADD z 1 m", "SADD b x")


@rule(2, 3)
def history_keeps_renamed_values(log):
    log.send(f"SET a {'x' * 3000}")
    log.probe("RENAME a b")


def group_with(log, count, *more):
    entries = (f"XADD s {number} f v" for number in range(1, count + 1))
    log.send("XGROUP CREATE s g 0 MKSTREAM", *entries, *more)
    log.now_ms += 100


@rule(3, 3)
def xsetid_below_a_deleted_entry(log):
    group_with(log, 5, "XDEL s 5")
    log.probe("XSETID s 4")


@rule(3, 3)
def consumers_have_no_active_time(log):
    group_with(log, 5, "XREADGROUP GROUP g a COUNT 1 STREAMS s >")
    log.probe("XREADGROUP GROUP g a STREAMS s 0", "XGROUP CREATECONSUMER s g b")


@rule(3, 3)
def empty_attempts_are_not_seen(log):
    group_with(log, 1, "XREADGROUP GROUP g a STREAMS s >")
    log.probe("XREADGROUP GROUP g a STREAMS s >", "XCLAIM s g b 0 9", "XAUTOCLAIM s g c 99999 0")


@rule(3, 3)
def xclaim_keeps_the_seen_time(log):
    group_with(log, 2, "XREADGROUP GROUP g a STREAMS s >")
    log.probe("XCLAIM s g a 0 1")


@rule(3, 3)
def xclaim_without_change_takes_a_revision(log):
    group_with(log, 300, "XREADGROUP GROUP g a STREAMS s >")
    log.probe(*["XCLAIM s g a 0 1 2 TIME 5 JUSTID"] * 2)


@rule(3, 3)
def xclaim_without_change_depends_on_the_tree(log):
    """It takes a revision unless the pending entries are one leaf, before and afterwards."""
    group_with(log, 300, "XREADGROUP GROUP g a STREAMS s >")
    log.send("XACK s g " + " ".join(map(str, range(1, 301, 5))))
    log.probe(*["XCLAIM s g a 0 " + " ".join(map(str, range(1, 301))) + " TIME 5 JUSTID"] * 4)


@rule(3, 3)
def entries_read_ignores_trimming(log):
    group_with(log, 6, "XREADGROUP GROUP g a COUNT 1 STREAMS s >", "XTRIM s MAXLEN 3")
    log.probe("XREADGROUP GROUP g a COUNT 1 STREAMS s >")


@rule(3, 3)
def entries_read_passes_a_gap(log):
    group_with(log, 6, "XREADGROUP GROUP g a COUNT 2 STREAMS s >", "XDEL s 3")
    log.probe("XREADGROUP GROUP g a COUNT 1 STREAMS s >")


@rule(3, 3)
def lag_counts_trimmed_entries(log):
    group_with(log, 6, "XREADGROUP GROUP g a COUNT 1 STREAMS s >", "XTRIM s MAXLEN 3")
    log.probe("XINFO GROUPS s")


@rule(3, 3)
def xinfo_consumers_without_inactive(log):
    group_with(log, 1, "XREADGROUP GROUP g a STREAMS s >")
    log.probe("XINFO CONSUMERS s g")


@rule(3, 3)
def xinfo_stream_without_active_time(log):
    group_with(log, 1, "XREADGROUP GROUP g a STREAMS s >")
    log.probe("XINFO STREAM s FULL")


@rule(3, 3)
def dryrun_with_old_arities(log):
    log.probe("ACL DRYRUN default ZRANK z m WITHSCORE", "ACL DRYRUN default ZREVRANK z m WITHSCORE")


@rule(3, 3)
def dryrun_with_old_key_checks(log):
    log.send("ACL SETUSER u on nopass +@all ~a*")
    requests = (
        *("KV LEASE ATTACH b", "KV LEASE DETACH b c", "SORT a STORE b STORE a"),
        *("GEORADIUS a 0 0 1 m STORE b STORE a", "GEORADIUSBYMEMBER a m 1 m STORE b STOREDIST a"),
        *("KV RANGE a b", "KV RANGE PREFIX a", "KV RANGE PREFIX <3>a", "KV WATCH PREFIX b"),
        *("GET <3>a", "KV EXEC 0 1 9 GET", "KV TXN 7 a b", "SORT a GET store b"),
        "KV ONCE 1 1 1 SORT a STORE b STORE a",
    )  # fmt: skip
    log.probe(*(f"ACL DRYRUN u {one}" for one in requests))


# ------------------------------------------------------------ until version 4


def watching(key, token):
    return split(f"KV EXEC 1 {key} {token} 1 2 INCR a")


@rule(1, 4, ("once", "chunked"))
def watch_compares_only_revisions(log):
    log.send("SET b 1")
    log.probe(watching("missing", MISSING_SINCE + 1), watching("missing", 0))


@rule(4, 4)
def removals_leave_no_tombstones(log):
    log.send("SET other 1", "SET b 1", "SET o 1")
    log.send("DEL o")
    log.probe("DEL b")


@rule(4, 4)
def flushes_leave_no_tombstones(log):
    log.send("SET other 1", "SET b 1")
    log.probe("FLUSHALL")


@rule(4, 4, ())
def large_flushes_replace_the_buckets(log):
    log.fill(16_384)
    log.send("SET b 1")
    log.fill(7 * 16_385, 3)
    log.probe("FLUSHDB")


@rule(4, 4, ("once", "chunked"))
def scan_examines_all_databases(log):
    log.fill(300)
    log.fill(3, 3)
    log.probe(transaction("SCAN 0 COUNT 2"), database=3)
    log.probe(transaction("SCAN 0 COUNT 20"))


@rule(4, 4, ())
def keys_is_charged_for_all_databases(log):
    log.fill(9000)
    log.fill(3, 3)
    log.probe(transaction(*["KEYS 1"] * 102), database=3)
    log.send("FLUSHALL")


@rule(4, 4, ("exec",))
def randomkey_examines_all_databases(log):
    log.fill(20_000)
    log.fill(40, 3)
    log.probe(*["RANDOMKEY"] * 8, database=3)
    log.send("FLUSHALL")


@rule(4, 4)
def dryrun_without_implied_denials(log):
    log.send("ACL SETUSER u +@all -config")
    log.probe("ACL DRYRUN u RAFT SETTINGS", "ACL DRYRUN u RAFT CONFIG RESET maxmemory")


# ------------------------------------------------------------ until version 5


@rule(3, 5)
def dryrun_with_wait_outside_blocking(log):
    log.send("ACL SETUSER u +@all -@blocking")
    log.probe("ACL DRYRUN u WAIT 0 0", "ACL DRYRUN u WAITAOF 0 0 0")


# 0.2.0 knew these subcommands, but the later releases forget them at its version too.
@rule(4, 5)
def dryrun_without_subcommands_of_command(log):
    log.send("ACL SETUSER u -@all", "ACL SETUSER v +@all -command")
    requests = ("COMMAND COUNT", "COMMAND COUNT x", "COMMAND DOCS", "COMMAND NOTHING")
    log.probe(*(f"ACL DRYRUN {user} {one}" for user in "uv" for one in requests))


@rule(3, 5)
def delivery_counts_pass_the_maximum(log):
    highest = f"XCLAIM s g a 0 1 2 3 RETRYCOUNT {(1 << 63) - 1}"
    group_with(log, 3, "XREADGROUP GROUP g a STREAMS s >", highest)
    log.probe(
        "XCLAIM s g b 0 1", "XAUTOCLAIM s g c 0 2 COUNT 1", "XREADGROUP GROUP g a STREAMS s 0"
    )


@rule(3, 5)
def hgetex_repeats_a_deleted_field(log):
    log.send("HSET h f v g w")
    log.probe("HGETEX h PXAT 1 FIELDS 2 f f")


@rule(1, 5)
def infinity_times_zero_is_zero(log):
    log.send("ZADD a 1 m", "ZADD z inf m 2 n")
    log.probe(
        "ZINTERSTORE o 2 a z WEIGHTS 5 0",
        "ZINTERSTORE b 2 a z WEIGHTS 5 0 AGGREGATE MIN",
        "ZINTER 2 a z WEIGHTS 5 0 WITHSCORES",
        "ZUNION 2 a z WEIGHTS 5 0 WITHSCORES",
    )


# ------------------------------------------------------------ until versions 6 and 7


def lose_large_result(log, request):
    log.send("SETRANGE big 1100000 x")
    log.open_gateway_session()
    log.wrapper = "gateway"
    log.probe(request, transaction(request))
    log.append([op("SESSION_FENCE", log.session, 1, 2)])
    log.send("DEL big")


@rule(5, 6, ())
def large_result_of_a_read_is_lost(log):
    lose_large_result(log, "GET big")


@rule(5, 6, ())
def large_result_of_a_write_is_lost(log):
    lose_large_result(log, "GETEX big PERSIST")


@rule(3, 6)
def dryrun_without_implied_grants(log):
    log.send("ACL SETUSER u +@all -@admin ~a*")
    create = "FT.CREATE i PREFIX 1 b SCHEMA t TAG"
    log.probe("ACL DRYRUN u MODULE LIST", f"ACL DRYRUN u KV ONCE 1 1 1 {create}")


def dryrun_of_later_commands(log):
    requests = (
        *("WAITAOF 0 0 0", "KV LEASED a", "RAFT CACHES", "KV TOKENS a", "MSETEX 1 a v"),
        *("RAFT BUSY", "JSON.GET a", "JSON.DEBUG HELP", "FT.INFO i", "FT.ALIASDEL i"),
        "FT.CURSOR DEL i 1",
    )  # fmt: skip
    nested = (*requests, *(f"KV EXEC 0 1 {len(one.split())} {one}" for one in requests))
    log.probe(*(f"ACL DRYRUN default {one}" for one in nested))


for _last in range(3, 8):
    RULES[f"dryrun_knows_the_commands_of_{_last}"] = (
        dryrun_of_later_commands, _last, _last, tuple(WRAPPERS)
    )  # fmt: skip


# ------------------------------------------------------------ until version 8


@rule(2, 8, ())
def errors_of_undone_writes_are_free(log):
    (session,) = log.send("KV SESSION OPEN TTL 600000")
    log.send("SETRANGE big 1100000 x")
    log.probe(f"KV ONCE {session} 1 1 GETDEL big", f"KV SESSION INFO {session}")
    log.send("DEL big")


@rule(8, 8, ())
def one_user_takes_a_whole_budget(log):
    log.append([op("LEASE_GRANT", 600_000, number, 20) for number in range(1, 22)])
    log.append([op("SESSION_OPEN", 1000, 1)] * 9999)
    log.append([op("SESSION_OPEN", 1000, GATEWAY_OWNER)] * 2)
    log.probe("KV SESSION OPEN TTL 1000")


# ------------------------------------------------------------ recording


def variants(first, last, wrappers, *, is_last_release):
    """Yield the version, wrapper and switch of each log that the running release records."""
    wrappers = ["plain", *(one for one in wrappers if WRAPPERS[one] <= last)]
    if is_last_release and last < release.version:
        yield last, "plain", "after"
        yield from ((last, wrapper, "before") for wrapper in wrappers)
    elif release.version == last:
        yield from ((last, wrapper, None) for wrapper in wrappers)
    elif first <= release.version < last:
        yield release.version, "plain", None


def with_content(title, entries):
    """Replay a log, raise the cluster version, and log reads of all that the rules change."""
    store, entries = release.KvStore(), list(entries)
    for index, (payload, state_hash) in enumerate(entries, 1):
        store.apply(index, payload)
        assert store.state_hash == state_hash, f"{title} differs at entry {index}"
    reads = [parse(one) for one in ("KV HISTORY", "ACL LIST", "KV SESSION LIST")]
    for database in (0, 3, 5):
        requests = (
            "DBSIZE",
            "XINFO STREAM s FULL COUNT 0",
            *(f"KV GET {key}" for key in "abhlosz"),
        )
        reads += [parse(one, database) for one in requests]
    # A tombstone aborts these.
    reads += [parse(watching(key, MISSING_SINCE + 1)) for key in "bo"]
    for commands in ([op("SET_LEVEL", release.version)], reads):
        payload = release.encode_batch(store.log_time_ms + 7, store.lease_time_ms, 0, commands)
        store.apply(len(entries) + 1, payload)
        entries.append((payload, store.state_hash))
    return entries


def record(logs, *, is_last_release):
    for name, (function, *versions_and_wrappers) in RULES.items():
        for version, wrapper, switch in variants(
            *versions_and_wrappers, is_last_release=is_last_release
        ):
            title = f"{name}/{version}/{wrapper}" + (f"-switch-{switch}" if switch else "")
            with suppress(NotLoggableError):
                log = Log(version, wrapper, switch)
                function(log)
                logs[title] = log.entries
    if is_last_release:
        return {title: with_content(title, entries) for title, entries in logs.items()}
    return logs


def record_in_each_release():
    from tests.support.releases import FIRST_FORMATS, RELEASES, check_out

    releases = [FIRST_FORMATS, *(one for one in RELEASES.values() if one.commit)]
    logs = msgspec.msgpack.encode({})
    with tempfile.TemporaryDirectory() as directory:
        for commit, version in releases:
            source = check_out(commit, Path(directory, commit))
            logs = subprocess.run(
                [sys.executable, __file__, str(version), str(releases[-1].cluster_version)],
                cwd=source,
                env=os.environ | {"PYTHONPATH": str(source)},
                input=logs,
                stdout=subprocess.PIPE,
                check=True,
            ).stdout
    return logs


if __name__ == "__main__":
    if sys.argv[2:]:
        import_release(int(sys.argv[1]))
        earlier = msgspec.msgpack.decode(sys.stdin.buffer.read())
        recorded = record(earlier, is_last_release=sys.argv[1] == sys.argv[2])
        sys.stdout.buffer.write(msgspec.msgpack.encode(recorded))
    else:
        Path(sys.argv[1]).write_bytes(lzma.compress(record_in_each_release()))
