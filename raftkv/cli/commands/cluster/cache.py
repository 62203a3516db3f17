"""`raftkv cache`: the rules that say which keys may be evicted.

A change that lets keys be evicted first shows those keys, and needs a confirmation.
"""

from __future__ import annotations

import contextlib
import os
import re
import time
from collections import Counter
from dataclasses import asdict, dataclass, field, fields, replace
from typing import Final

import click

from raftkv import Client
from raftkv.cli import terminal
from raftkv.cli.options import Target, target_options
from raftkv.cli.quantities import POSITIVE_SIZE
from raftkv.cli.replies import quote
from raftkv.cli.target import open_clients
from raftkv.cli.top.figures import fields_of
from raftkv.client.calls import request_of
from raftkv.client.retry_policy import Request
from raftkv.config.cache_rules import NO_PATTERN
from raftkv.errors import DefiniteError, RequestError
from raftkv.kv.catalog.databases import DATABASES
from raftkv.types.status import CacheStatus, size_text

_COLUMNS = ("db", "prefix", "size", "used", "keys", "hit rate", "evicted")
_UNCHANGED = "Nothing was changed."
# Limit: the scan stops at the end of the page that reaches this many keys, or this time.
KEYS_MAX: Final = 50_000
_SCAN_S_MAX: Final = 5.0
_PAGE_KEYS: Final = 1000
_EXAMPLES_MAX: Final = 8
_NAME_BYTES_MAX: Final = 80
_KINDS_MAX: Final = 1000
# The start of a name, up to the end of its first word.
_STEM: Final = re.compile(rb"[^A-Za-z]*[A-Za-z]*")
_DB = click.option(
    "--db", type=click.IntRange(0, DATABASES - 1), required=True, metavar="N",
    help="Database of the keys.",
)  # fmt: skip
_PREFIX = click.option(
    "--prefix", default="", metavar="TEXT", callback=lambda _, __, text: os.fsencode(text),
    help="Only keys that begin with this text; it is not a pattern.",
)  # fmt: skip
_YES = click.option("--yes", is_flag=True, help="Skip the confirmation; required in scripts.")


@click.group()
def cache() -> None:
    """Choose the keys that may be evicted.

    A cache is a database, or a key prefix in one, with a size. Above that size, its least recently
    used keys are evicted. No other key ever is.
    """


@cache.command()
@_DB
@_PREFIX
@click.option("--size", metavar="BYTES", type=POSITIVE_SIZE, help="Cache size, such as 200mb.")
@click.option("--keep", is_flag=True, help="Never evict these keys, even inside a cache.")
@_YES
@target_options
def add(db: int, prefix: bytes, size: int | None, keep: bool, yes: bool, target: Target) -> None:
    """Add a cache or a keep rule, or change its size.

    With --size, shows the keys that become evictable and asks for confirmation. Of several rules
    for a key, the one with the longest prefix applies.

    \b
      raftkv cache add --db 1 --prefix :1:lock: --keep
      raftkv cache add --db 1 --size 200mb
    """
    if keep == bool(size):
        raise click.UsageError("Give either --size or --keep.")
    if b"*" in prefix:
        raise click.UsageError(f"--prefix {NO_PATTERN}.")
    name, found = _name(db, prefix), None
    with target.open() as client:
        rules = _leaders_rules(client)
        covering = _covering(rules, db, prefix)
        if size and covering and (before := covering[0].bytes_max):
            # No preview: these keys are evictable already.
            if not (target.json and yes):
                click.echo(f"Keys of {name} are in a cache of {size_text(before)} now.", err=True)
            target.confirm(f"Give them {size_text(size)} in", _UNCHANGED, yes=yes)
        elif size:
            found = _confirm(target, rules, db, prefix, size, yes=yes)
        client.execute("RAFT", "CACHE", "ADD", db, prefix, size or "KEEP")
    if target.json:
        evictable = found and found.as_json()
        terminal.echo_json({"db": db, "prefix": prefix, "bytes_max": size, "evictable": evictable})
    else:
        click.echo(f"{name} is a cache of {size_text(size)}" if size else f"{name} is kept")


@cache.command()
@_DB
@_PREFIX
@_YES
@target_options
def remove(db: int, prefix: bytes, yes: bool, target: Target) -> None:
    """Remove a rule, but not its keys.

    For a keep rule inside a cache, shows the keys that could then be evicted and asks for
    confirmation.
    """
    name, found = _name(db, prefix), None
    missing = DefiniteError(f"there is no rule for {name}; see `raftkv cache list`")
    with target.open() as client:
        rules = _leaders_rules(client)
        covering = _covering(rules, db, prefix)
        if not covering or covering[0].prefix != prefix:
            raise missing
        outer = covering[1] if covering[1:] and covering[1].bytes_max else None
        if outer and not covering[0].bytes_max:
            found = _confirm(target, rules, db, prefix, outer.bytes_max, yes=yes)
        if not client.execute("RAFT", "CACHE", "REMOVE", db, prefix):
            raise missing
    if target.json:
        terminal.echo_json({"db": db, "prefix": prefix, "evictable": found and found.as_json()})
    else:
        fate = f"belong to the cache of {_name(db, outer.prefix)}" if outer else "are kept"
        click.echo(f"removed the rule for {name}; its keys {fate}")


@cache.command("list")
@target_options
def list_rules(target: Target) -> None:
    """List the rules, with each cache's size, hit rate and evictions.

    The hit rate covers the reads on all nodes since each of them started.
    """
    with target.open() as client:
        rules = _with_all_reads(client, _leaders_rules(client))
    if target.json:
        terminal.echo_json([asdict(rule) | {"hit_rate": _hit_rate(rule)} for rule in rules])
    elif rules:
        terminal.echo_table(_COLUMNS, [_row(rule) for rule in rules])
    else:
        click.echo("no cache rules: nothing is evicted")


def _name(db: int, prefix: bytes) -> str:
    return f"prefix {quote(prefix)} in database {db}" if prefix else f"database {db}"


def _covering(rules: list[CacheStatus], db: int, prefix: bytes) -> list[CacheStatus]:
    """Return the rules that match all keys with a prefix, first the one that applies."""
    return [rule for rule in reversed(rules) if rule.db == db and prefix.startswith(rule.prefix)]


def _ask(client: Client[bytes], line: str) -> object:
    """Return the reply to a request that changes nothing, or its error."""
    (reply,) = client.converse([Request(tuple(line.encode().split()), reads=True, stateful=False)])
    return reply


def _rules_in(reply: list[object]) -> list[CacheStatus]:
    """Convert a reply to RAFT CACHES, in the order of database and prefix."""
    names = [field.name for field in fields(CacheStatus)]
    rules = [CacheStatus(**{name: one[name] for name in names}) for one in map(fields_of, reply)]
    return sorted(rules, key=lambda rule: (rule.db, rule.prefix))


def _leaders_rules(client: Client[bytes]) -> list[CacheStatus]:
    """Return the rules in force; a follower's may be old."""
    reply = _ask(client, "RAFT ON @leader RAFT CACHES")
    if isinstance(reply, RequestError):
        raise reply
    assert isinstance(reply, list)
    return _rules_in(reply)


def _with_all_reads(client: Client[bytes], rules: list[CacheStatus]) -> list[CacheStatus]:
    """Return the rules with the hits and misses of all nodes added up."""
    replies = _ask(client, "RAFT ON * RAFT CACHES") if rules else {}
    if isinstance(replies, RequestError):
        raise replies
    totals = {(rule.db, rule.prefix): replace(rule, hits=0, misses=0) for rule in rules}
    for node, reply in fields_of(replies).items():
        if isinstance(reply, RequestError):
            terminal.echo_warning(f"the hit rate omits the reads on {node}: {reply}")
            continue
        for one in _rules_in(reply):
            if total := totals.get((one.db, one.prefix)):
                hits, misses = total.hits + one.hits, total.misses + one.misses
                totals[one.db, one.prefix] = replace(total, hits=hits, misses=misses)
    return list(totals.values())


def _hit_rate(rule: CacheStatus) -> float | None:
    reads = rule.hits + rule.misses
    return rule.hits / reads if reads else None


def _row(rule: CacheStatus) -> list[str]:
    place = [str(rule.db), quote(rule.prefix) if rule.prefix else "(all keys)"]
    if not rule.bytes_max:
        return [*place, "keep", "-", "-", "-", "-"]
    rate = _hit_rate(rule)
    return [
        *place, size_text(rule.bytes_max), size_text(rule.used_bytes), f"{rule.keys:,}",
        "-" if rate is None else f"{rate:.1%}", f"{rule.evicted_keys:,}",
    ]  # fmt: skip


def _confirm(
    target: Target, rules: list[CacheStatus], db: int, prefix: bytes, size: int, *, yes: bool
) -> Preview:
    """Show the keys that would be in a cache of `size` bytes, and exit unless the user agrees."""
    inside = [rule for rule in rules if rule.db == db and rule.prefix.startswith(prefix)]
    longer = tuple(rule.prefix for rule in inside if rule.prefix != prefix)
    with contextlib.ExitStack() as stack:
        found = preview(open_clients(target, stack, exactly_once=False)(db), prefix, longer)
    if not (target.json and yes):
        lines = [f"Keys of {_name(db, prefix)} could be evicted, in a cache of {size_text(size)}."]
        if _covering(rules, db, prefix):
            lines.append("A keep rule has protected them until now.")
        lines += [f"Keys that begin with {quote(one)} follow their own rule." for one in longer]
        click.echo("\n".join([*lines, *found.lines()]), err=True)
    target.confirm("Allow this in", _UNCHANGED, yes=yes)
    return found


# ---------------------------------------- the keys that a rule would cover


@dataclass
class Preview:
    """The keys found so far.

    Attributes:
        types: Number of keys by type.
        incomplete: Why there may be more keys; empty if all were seen.
        kinds: For each stem of a name, type and presence of a TTL: the first such key.
    """

    types: Counter[str] = field(default_factory=Counter)
    without_ttl: int = 0
    incomplete: list[str] = field(default_factory=list)
    kinds: dict[tuple[bytes, str, bool], bytes] = field(default_factory=dict)

    def add(self, key: bytes, prefix: bytes, type_name: str, *, has_ttl: bool) -> None:
        self.types[type_name] += 1
        self.without_ttl += not has_ttl
        stem = _STEM.match(key, len(prefix))
        assert stem is not None
        has_room = len(self.kinds) < _KINDS_MAX
        self.kinds.setdefault((stem[0] if has_room else b"", type_name, has_ttl), key)

    def examples(self) -> list[tuple[bytes, str, bool]]:
        """Return keys of different kinds, first those that look least like cached values."""
        found = [(key, name, has_ttl) for (_, name, has_ttl), key in self.kinds.items()]
        found.sort(key=lambda one: (self.types[one[1]], one[2], one[0]))
        return found[:_EXAMPLES_MAX]

    def as_json(self) -> dict[str, object]:
        return {
            "keys": self.types.total(),
            "types": dict(self.types),
            "without_ttl": self.without_ttl,
            "examples": [key for key, _, _ in self.examples()],
            "incomplete": self.incomplete,
        }

    def lines(self) -> list[str]:
        least = "at least " if self.incomplete else ""
        rows = [("keys now", "unknown" if self.incomplete else "0")]
        if self.types:
            rows = [
                ("keys now", f"{least}{self.types.total():,}"),
                ("types", ", ".join(f"{n:,} {name}" for name, n in self.types.most_common())),
                ("without a TTL", f"{least}{self.without_ttl:,}"),
            ]
        for position, (key, type_name, has_ttl) in enumerate(self.examples()):
            name = quote(key[:_NAME_BYTES_MAX]) + "..." * (len(key) > _NAME_BYTES_MAX)
            traits = type_name if has_ttl else f"{type_name}, no TTL"
            rows.append(("" if position else "examples", f"{name} ({traits})"))
        rows += [("incomplete", terminal.printable_text(why)) for why in self.incomplete]
        return [f"  {title:<15}{text}" for title, text in rows]


def preview(client: Client[bytes], prefix: bytes, excluded: tuple[bytes, ...]) -> Preview:
    """Examine the keys of the client's database that begin with `prefix` and none of `excluded`."""
    found = Preview()
    doubt = "this user may not examine keys"
    try:
        _scan(client, prefix, excluded, found)
        # SCAN silently omits the keys that the user may not read, while RANDOMKEY needs them all.
        doubt = "keys may be hidden from this user"
        client.randomkey()
    except RequestError as error:
        # A refused SELECT is reported as a failure to connect.
        if not (denial := re.search(r"NOPERM [^;)]*", str(error))):
            raise
        found.incomplete.append(f"{doubt}: {denial[0]}")
    return found


def _scan(
    client: Client[bytes], prefix: bytes, excluded: tuple[bytes, ...], found: Preview
) -> None:
    pattern = re.sub(rb"[\\*?\[\]]", rb"\\\g<0>", prefix) + b"*"
    cursor, end_s = 0, time.monotonic() + _SCAN_S_MAX
    while True:
        cursor, page = client.scan(cursor, match=pattern, count=_PAGE_KEYS)
        keys = [key for key in page if not key.startswith(excluded)]
        requests = [request_of((name, key)) for key in keys for name in (b"TYPE", b"PTTL")]
        replies = client.converse(requests) if requests else []
        for reply in replies:
            if isinstance(reply, RequestError):
                raise reply
        for key, kind, ttl in zip(keys, replies[::2], replies[1::2], strict=True):
            type_name = kind.decode() if isinstance(kind, bytes) else str(kind)
            if type_name != "none":
                found.add(key, prefix, type_name, has_ttl=ttl != -1)
        if not cursor:
            return
        if found.types.total() >= KEYS_MAX or time.monotonic() > end_s:
            found.incomplete.append("only a part of the database was scanned")
            return
