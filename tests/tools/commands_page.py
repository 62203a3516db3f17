"""Generates docs/reference/commands.md from the command table, for `reference_pages`."""

from __future__ import annotations

from raftkv.server.command_table import CommandSpec, Kind
from raftkv.server.commands.registry import standard_commands
from tests.tools.absent_commands import absent_section

HEAD = """\
# Commands

<!-- Written by `python -m tests.tools.reference_pages` from kv/catalog/table.py. -->

Commands and replies follow Redis 7.4, which `HELLO` and `INFO` report; `raftkv_version` in `INFO`
identifies raftkv. This page explains the additions and differences, then lists every command.
*Arity* includes the name; a negative number means "at least". *Where*
says who executes the command:

* `log`: the leader, through the log.
* `read`: a node that the [read level](../concepts/guarantees.md#read-levels) allows. After
  unanswered writes on the same connection, the read joins them in the log.
* `slices`: as `read`, in slices between which other clients are served. The connection's later
  requests wait.
* `alone`: as `read`, one at a time per connection, because it takes milliseconds. `SCAN` never
  joins writes.
* `watch`: as `read`, always linearizable.
* `waits`: as `log`, but it may [block](#blocking-pops).
* `here`: the node that the client is connected to.

## Pipelines

A pipeline takes a few round trips between the nodes, for any user and through any node. It may mix
reads, writes, scripts, transactions and `PUBLISH`. Scripts take one more for every 20 ms that they
run. These may take one each:

| request | reason |
|---|---|
| a blocking pop, or a stream read with `BLOCK` | no request may overtake it |
| `WATCH` | its result decides what a later `EXEC` sends |
| `FLUSHALL`, `FLUSHDB`, `SWAPDB`, `KV FLUSHDB` and administration | they are audited one by one |
| `KEYS`, `SCAN`, `KV RANGE` or `KV GET ... REV` after a write | they are too slow for the log |
| a transaction with `KEYS` or `SCAN` | it fills its entry |
| `PUBLISH` beside a script that has the word `publish` | their messages must keep their order |
| on a follower, a request that the ACL denies | the follower first asks for newer rules |
| on a follower, a read-only script with `CLIENT TRACKING` | it must run there, to track its keys |

## Transactions

`MULTI` ... `EXEC`, including its reads, is one atomic log entry with one revision.

`WATCH` remembers each key's modify revision (0 if it is missing), so it survives leader changes.
Expiry counts as a change; creating and then deleting a missing key does not. While keys are
watched, the connection's reads are linearizable.

* Inside `MULTI`, a redirecting follower replies `MOVED`, then `EXECABORT`.
* Of the `here` commands, only `PING`, `ECHO`, `TIME` (log time), `SELECT` of the current database
  and `UNWATCH` run in the entry. `PUBLISH`, `SPUBLISH` and up to 100 of `INFO`, `CONFIG GET` and
  `PUBSUB` may be queued too; the client's node executes them after the entry. Once their replies
  exceed `limits.output_buffer_bytes_max`, further ones of the last three return an error.
* `KEYS` and `SCAN` run in the entry, so they occupy every node. After the first of them, one entry
  may examine a million keys and list 64 MiB of names in all; further ones return an error.
* `KV EXEC`, `KV TXN`, session commands, `KV GET ... REV`, `KV RANGE` and `KV HISTORY` may not be
  queued.
* A transaction holds at most `limits.transaction_commands_max` commands and, with its watched keys,
  must fit into one request.

`KV TXN` compares and acts in one round trip, as in etcd ([example](../howto/recipes.md#locks)):

```text
KV TXN <compares> [<key> <target> <op> <operand>]...
       <commands> [<argc> <arg>...]...    if all compares hold
       <commands> [<argc> <arg>...]...    otherwise
```

Each list starts with its length, and each command with its number of arguments, including its name.
Targets are `VALUE`, `EXISTS` (1 or 0), `CREATE` and
`MODIFY` (revisions) and `VERSION`; ops are `=`, `!=`, `<` and `>`. A missing key has revisions and
version 0, and fails every `VALUE` compare. The reply holds 1 if all compares held (otherwise 0),
the replies, and the resulting revision. Any syntax error rejects the whole request.

`KV REVISIONS` and `KV EXEC` are stateless forms of `WATCH` and `MULTI`.

## Revisions

Each command, transaction or slice of expiries that changes the store gets the next revision.
`KV GET` returns a map of `value` (a collection in full), `create_revision`, `modify_revision`,
`version` and `type`, or null. With `REV`, an expired key is visible until the revision that removed
it.

`KV RANGE` returns keys in byte order, excluding `end`; an empty bound is open. The reply is a map
of `revision`, `more`, `next` and `items`. An item has the key, value, create revision, modify
revision and version, or just the key with `KEYSONLY`. While `more` is 1, repeat with
`FROM next REV revision` for consistent pages. A page has `LIMIT` keys (default 1000, at most
10,000), or fewer above 1 MiB. `COUNT` only counts the range. To start at a key named `PREFIX`, use
`FROM`.

The history is [bounded](config.md#limits), and `FLUSHALL` clears it. A write to a
collection or a long string takes only as much of it as the write changed; deleting or replacing a
value takes its whole size. A past hash or set of more than 256 elements may list them in another
order than it did then. Reading outside the history gives `ERR revision N is compacted` or
`is in the future`, with the nearest available revision.
`KV HISTORY` returns `newest`, `oldest`, `events`, `bytes`, and the bounds `revisions_kept` and
`bytes_kept`.

## Exactly once

A session makes writes [safe to resend](../howto/recipes.md#exactly-once-from-any-client):

```text
KV SESSION OPEN TTL 60000        -> 17
KV ONCE 17 1 1 INCR visits       -> 42
KV ONCE 17 1 1 INCR visits       -> 42
KV OUTCOME 17 1                  -> applied, 42
KV OUTCOME 17 2                  -> fenced
KV SESSION KEEPALIVE 17          -> 1, or 0 if it has ended
KV SESSION CLOSE 17
```

`KV ONCE session number lowest` takes one write to keys or leases, including `KV EXEC` and `KV TXN`.
Numbers start at 1 and may arrive in any order. The first attempt is executed; retries get the same
reply, even an error. `lowest` is the lowest number whose reply the client still needs; only results
below it are freed. `fenced` means that the write never was and never will be executed.

* A session belongs to the user who opened it; others get `NOPERM`. Only a user with all permissions
  sees others' sessions in `LIST` and `INFO`. Deleting a user ends that user's sessions. A session
  opened before the [upgrade](../howto/upgrade.md) to 0.3.0 took effect has no owner.
* In an error or status reply, bytes that are not UTF-8 become U+FFFD. Values are not changed.
* Below `lowest`, or without a live session, the reply is `UNKNOWN session expired`.
* A session lives for its TTL (default one minute; one second to one day) after the last `ONCE`,
  `OUTCOME` or `KEEPALIVE`, in [lease time](../concepts/guarantees.md#time).
* A session holds 8192 numbers from `lowest` on, and 4 MiB of results. Up to 10,000 sessions share
  256 MiB. Beyond that, new numbers and sessions are [refused](errors.md#reasons-for-notapplied).
* A write whose result exceeds 1 MiB is undone.

## Blocking pops

Blocked clients, including stream readers, wait on the leader, and are served through the log in
order of arrival. Timeouts are checked every 50 ms; `timing.request_timeout_ms` does not apply.
Nothing blocks inside a transaction.

* **Delivery is at most once.** An element may be lost if the pop ends with `UNKNOWN`, or the client
  disconnects before the leader notices. To avoid that, use `BLMOVE`, and remove the element when
  the work is done.
* Losing the leader closes waiting connections on every node, so that libraries reconnect. The pop
  may have been executed.
* A leader that steps down redirects and disconnects its waiters, or proxies them with their
  remaining timeout. A stopping node answers `NOTAPPLIED shutting down`.
* `CLIENT UNBLOCK` affects only the same node's clients.
* A key that is deleted or changes its type during the wait counts as empty, but ends `XREADGROUP`
  with an error.

## Streams and geospatial indexes

* Generated ids and delivery times use log time. Idle times run up to the present.
* Consumers are replicated, so updating one changes the key, also for `WATCH`. A read or claim that
  finds nothing does so at most every 50 ms per consumer.
* `XREAD` asks the leader at every read level. When a proxied wait moves to a new leader, `$` is
  evaluated again: pass your last id to miss nothing.
* Trimming with `~` is exact, because entries are not stored in blocks.
* Geo distances are identical on all nodes, but their last digit may differ from Redis'.

## Hash field expiration

The `HEXPIRE` family follows Redis 7.4; `HGETEX`, `HSETEX` and `HGETDEL` follow Redis 8.0. Fields
expire by log time, and watches see a `put` of the key. Argument errors take precedence over
`WRONGTYPE`. If all fields have deadlines, `INFO` counts the hash as expiring, and events report the
last deadline as the key's.

## DUMP and RESTORE

`RESTORE` reads dumps of Redis up to 8.8 and Valkey up to 9, except arrays and module values. It
drops the ids of idempotent stream producers. Reading raftkv's `DUMP` needs Redis 5, 7.0 for
streams, or 7.4 for expiring fields.

* A restored consumer's `inactive` time equals its `idle` time: the log's form of a dump has only
  one of them.
* A bad payload takes precedence over `BUSYKEY`.
* The unpacked value must fit `limits.request_bytes_max` and `limits.request_arguments_max`. A
  stream's group counts as 32 arguments, a consumer as 8.
* Point Redis' `MIGRATE` at the leader, or use proxy routing.

## Memory limit

`limits.maxmemory` bounds `used_memory_dataset` in `INFO`; `used_memory` is the whole process,
including log, buffers and snapshots. So that all nodes refuse the same writes, data counts as its
bytes plus a fixed overhead: 290 per key, 112 per deadline, 170 per hash field, 150 per field
deadline, 42 per list element, 100 per set member, 220 per sorted set member, and 160 per stream
entry, plus 41 per field name or value and 220 if pending. Small values actually use 0.8 to 1.2
times that.

Nothing is evicted. Above the limit, commands that may need memory get `OOM`, and transactions
containing one `EXECABORT`. The check comes first, so one command can overshoot. A transaction or
script that would exceed the limit by more than 64 MiB is undone. Without the limit, nothing bounds
the data.

Scripts follow Redis' rules and are never partly applied. Above the limit, a script's first write is
refused if it may need memory; after a write, the script continues. A function, or a script that
begins with `#!lua`, is refused before it starts unless it has the flag `allow-oom` or `no-writes`.

Changing a long string copies it. So once the commands of one log entry have written 64 MiB, they
may return only 64 MiB more of long strings; a command past that, or its transaction, fails without
effect.

## Compare and set

`SET` and `DELEX` take `IFEQ old` or `IFNE old`, as in Redis 8.4, but no digests (`IFDEQ`, `IFDNE`).
For `SET`, a missing key satisfies only `IFNE`, and a failed condition returns null unless `GET` is
given. Conditions exclude `NX` and `XX`, and require a string.

## Leases

A [lease](../concepts/guarantees.md#leases) is a renewable time to live that keys share. When it
expires or is revoked, they are all deleted at once.

```text
KV LEASE GRANT 10000       -> 42, the id
KV SET lock:a me LEASE 42
KV LEASE KEEPALIVE 42      -> 10000, the remaining milliseconds
```

* A lease lives for 100 ms to 365 days. Ids range from 1 to 2^53 - 1, and are random unless `ID`
  gives one.
* `TTL` returns `id`, `ttl_ms`, `remaining_ms`, `key_count`, and with `KEYS` also `keys`; for a
  missing lease, null. A lease may have keys in several databases: `key_count` counts all, and
  `keys` lists those of the selected one. `LIST` returns up to 1000 ids per page.
* `KV LEASED key` returns `ttl_ms` and `remaining_ms` of a key's lease, or null. It is a read, so
  `remaining_ms` may be 200 ms too high. `PTTL` ignores leases.
* `REVOKE` needs write permission on every key of the lease.
* Lease commands work in transactions. Leases and bindings have no revision.
* An ended lease's keys are removed in slices; only then can its id be reused.
* A key has at most one lease. Replacing the key detaches it, just as it clears a time to live;
  `KEEPTTL`, partial updates, `EXPIRE` and `PERSIST` do not. `RENAME` keeps the lease, and a copy
  has none. A key that also has a TTL is deleted when either one ends.

## Scripts

Scripts run Lua 5.1 with Redis' libraries. Their effects are replicated,
[not their code](../adr/0038-lua-effects-replication.md). Every node knows all functions, all
loaded scripts, and the last 500 of `EVAL`.

* A script, function or library load may use `timing.script_timeout_ms` and 64 MiB. Beyond that it
  fails without effect, so `SCRIPT KILL` never finds one. Other clients wait meanwhile. The scripts
  of one transaction may take three times as long together.
* A script, or all scripts of a transaction, may write and publish up to `limits.request_bytes_max`.
  The replies of pipelined scripts may total `limits.output_buffer_bytes_max`. Inside `MULTI` and
  `KV ONCE`, each is limited to 1 MiB. A script past one of these limits fails without effect.
* `redis.call` accepts no `KV` commands, and of the `here` commands only `PING`, `ECHO`, `TIME` (log
  time), `INFO`, `PUBSUB`, `WAIT`, `WAITAOF`, `PUBLISH` and `SPUBLISH`. Publishing counts the
  current subscribers, and happens after the script takes effect.
* Blocking commands try once. `os.clock` measures elapsed time, not CPU time.
* `INFO`, `redis.log` and `MONITOR` use the node that runs the script: the leader, unless the script
  is read-only and served by a follower. `redis.log` writes the events `script_debug` (also for
  `LOG_VERBOSE`), `script_notice` and `script_warning`, each with up to 1000 bytes and rate-limited.
* A node that cannot import `lupa` refuses scripts with the reason, and serves everything else.
* A library's variables may be lost at any time. `FUNCTION RESTORE` is atomic.

## Databases

Keys, ranges, watches and tracking belong to the selected database, 0 to 15. Channels, leases,
sessions, revisions and users are shared.

* A refused `SELECT` closes the connection. `SWAPDB` handles
  [up to 10,000 keys](../adr/0039-databases-as-key-prefixes.md).
* In database 0, key names that begin with the bytes `fe 00 64 62 00 fe 9d 8e` are reserved: such
  keys cannot be created. Values may hold any bytes.
* For the `raftkv export` of 0.2.0, a user who may read all keys can read those of other databases
  from database 0 by their [stored names](store-formats.md#opcodes), though not in scripts. There,
  `KV LEASE TTL ... KEYS` and `KV RANDOMKEY` return such names too.
* If an earlier release stored such a key, and its next byte is `81` to `8f`, it is in database 1 to
  15, without these nine bytes. Any other stays in database 0, where it can be read, renamed and
  deleted; `KEYS` and `SCAN` find it by a pattern that begins with the eight bytes.

## Users

[Access rules](../security.md#users) differ from Redis in these ways:

* `KV` and `RAFT` have their own categories. Wrappers such as `KV EXEC` are checked by their
  contents, and keys by name, in any database.
* `KEYS`, `SCAN`, `MONITOR` and keyspace events omit keys that the user may not read. `RANDOMKEY`,
  `KV RANGE`, prefix watches and `BCAST` tracking need a rule covering every key they could reveal.
* Changes affect open connections: they must log in once `default` needs a password, and close if
  they subscribe to something now forbidden. One forbidden command fails the whole `EXEC`.
* Rules may name the commands of Redis, up to 8.8, that raftkv lacks.
* `ACL LIST` and `ACL GETUSER` show command rules in the order given, and passwords as `$` and a
  salted hash. `ACL SETUSER` accepts both that and Redis' `#` hash.
* `ACL LOG` is per node. Refusals in scripts, and of sessions and leases, appear on the leader,
  without the client's address.
* `ACL SAVE` does nothing, and `ACL LOAD` returns an error: users are stored in the log.

## Watches

`KV WATCH` reports every change to a key or prefix **exactly once, in order**, on any node. It
starts at `FROM`, past or future, or else after that node's newest revision. `PREV` adds previous
values. The reply holds the `watch` number and the `revision` after which it starts.

Each revision is one message, with one event per key. In RESP2, the connection becomes a subscriber.

```text
RESP3   >5 "kv-watch" <watch> "events" <revision> [<event> ...]
        >4 "kv-watch" <watch> "progress" <revision>
        >5 "kv-watch" <watch> "compacted" <oldest> <reached>
RESP2   *3 "message" "kv-watch:<watch>" ["events" <revision> [<event> ...]]       and so on
event   [<kind> <key> <type> <value> <deadline> <create revision> <version> <previous value>]
```

The kind is `put` (also for a changed deadline), `delete` or `expire` (also when a lease ends). Only
strings carry values. Deadlines are Unix milliseconds. Absent fields are null or 0.

* `progress` confirms delivery up to a revision. It comes within 5 seconds of unrelated changes, and
  before the reply to `KV PROGRESS`.
* Slow clients are served from the [history](../adr/0024-mvcc-history.md). If they fall out of
  it, the watch ends with `compacted`, naming the oldest available and the last delivered revision.
* If a message's values would exceed a quarter of `limits.output_buffer_bytes_max` and
  `limits.value_bytes_max`, all are null: use `KV GET ... REV`.
* Unless `durability.sync` is `always`, a quorum's power cut may undo reported changes and reuse
  their revisions. Watchers must then start over.
* `KV UNWATCH` returns how many watches it ended; no message follows. `RESET` ends them, too.
* A node that is cut off reports nothing new; `RAFT STALENESS` reveals that.

**Keyspace notifications** have Redis' events. Every node delivers them to its own subscribers, at
most once. They are enabled for the whole cluster by `notifications.keyspace_events` in the leader's
config file, or by `CONFIG SET notify-keyspace-events` on any node. That overrides the files, also
after restarts, until `RAFT CONFIG RESET notify-keyspace-events`.

* There are no `keymiss` events, and none for a script's command that changes nothing. A key whose
  lease ends is `expired`.
* A node misses the events of entries that it receives as a snapshot, and drops events while
  64 MiB of them wait for delivery.
* Until all members run 0.3.0, each node has its own setting, and forgets `CONFIG SET` when it
  stops.

## Publish and subscribe

Messages reach subscribers on all nodes **at most once**, in each publisher's order. A node misses
them while its link is down or has a quarter of `limits.peer_queue_bytes_max` queued; metrics count
such losses.

`PUBLISH` and `PUBSUB` count the subscribers of all linked nodes, once all members run 0.3.0.
Another node's count may be one network trip old. Cluster clients such as ioredis add up the replies
of all nodes, so a follower answers `NUMSUB` and `SHARDNUMSUB` with 0 after `READONLY`.

* Publishing and subscribing wait for the connection's earlier replies, so a subscriber can read the
  write that a message announces. Nothing is published after `UNKNOWN`, even from `MULTI`. A
  `PUBLISH` that waits for a request which ends with `NOTAPPLIED` gets that error too.
* Later writes do not wait for a `PUBLISH`, so their keyspace notifications may arrive before its
  message. So may the messages of a script that assembles the name `PUBLISH` at run time.
* Every node serves shard channels.
* A pattern has at most 1024 bytes, a channel `limits.key_bytes_max`.

## Client-side caching

Every node supports all modes of `CLIENT TRACKING`. Cached values may be as old as a `stale` read.

* Everything is invalidated after `FLUSHALL`, when more than 1000 keys change at once or changes
  outrun the history, and repeatedly while the node has no leader or may lag by more than the
  longest election timeout.
* Unlike in Redis, databases are separate: `BCAST` covers those that the connection has selected
  since it turned tracking on.
* A script's declared keys are tracked, and all keys that it reads on the client's node. A follower
  that proxies runs read-only scripts of tracking clients itself, or else invalidates everything;
  of other scripts, it tracks only the declared keys.
* `NOLOOP` has no effect, because the log does not record which client made a change.
* Above 64 MiB of tracked keys, a node invalidates the oldest.

## Slow requests

`SLOWLOG` and `LATENCY` measure whole milliseconds from request to reply on the client's node,
including waits for disks and peers. Requests executed together appear as the first of them.
Blocking waits and immediate replies, such as `PING` and weaker reads, are not measured. With
`slowlog-log-slower-than 0`, every command gets its own entry, these with a duration of 0.

`LATENCY` has one event, `command`, and one histogram, `write`, for writes that this node
proposed. Commands run in batches, so `INFO commandstats` has no durations. Statistics and `MONITOR`
show `KV ONCE` as the write inside it. The leader counts the calls and failures of proxied requests.

## Other differences from Redis

* These stay as in Redis 7.0, because programs written for raftkv 0.2.0 may rely on them:
  * Scores have up to 17 digits: `0.10000000000000001` is the same number as Redis 7.4's `0.1`.
  * `OBJECT ENCODING` never reports `listpack` for a list or set.
  * Errors that Redis has since reworded, such as `NOPERM`, keep their wording and their code.
  * Some invalid arguments are accepted: a negative scan cursor, the lowest 64-bit `RANK` of `LPOS`,
    and any range of `BITCOUNT` or `BITPOS` on a missing key.
* `WAIT` and `WAITAOF` return at once, because a majority has every acknowledged write. `WAIT`
  returns its size minus one, and `WAITAOF` returns 1 and that number. Unless `durability.sync` is
  `always`, `WAITAOF` returns zeros, or an error if asked for the local disk.
* `UNLINK` equals `DEL`, which also frees memory in the background.
* Key use is not tracked, because nothing is evicted: `TOUCH` only counts, `OBJECT IDLETIME` is 0,
  `OBJECT FREQ` is refused, `RESTORE` ignores both options, and `CLIENT NO-TOUCH` does nothing.
* `CLIENT NO-EVICT` does nothing, so that no client can exceed the memory limits.
* `INFO` omits what raftkv does not measure, including `errorstats` and `latencystats`.
* `MONITOR` and `CLIENT PAUSE` cover only this node's clients, as in Redis Cluster.
  To bound its cost, `MONITOR` shows requests on arrival, truncates arguments at 4096 bytes, and is
  subject to `limits.push_buffer_bytes_max`.
* `CLIENT LIST` shows this node's clients, then the named clients of each other node that answers
  within a second, up to 4 MiB per node. These have a `node` field and an id above 10^12, which
  `CLIENT KILL` and `CLIENT LIST ID` do not find. [`RAFT ON`](top.md#raft-on) lists and closes
  the clients of any node.
* To keep requests cheap, `CLIENT LIST` shows only the caller's subcommand. There and in
  `MEMORY STATS`, sizes that are not measured are 0 and ratios 1.
* `CONFIG SET` changes [some settings](config.md#change-a-setting-at-run-time), for one node or for
  the cluster. It ignores irrelevant ones such as `hz`, and refuses to change those that clients may
  rely on, such as `appendfsync`. `CONFIG GET` shows the values in force.
* `SAVE`, `BGSAVE`, `LASTSAVE` and the `rdb_` fields of `INFO` refer to this node's snapshots;
  writes are safe without them. Replication offsets count log entries. Hits and misses are per node.
* `SENTINEL` names the leader as master `raftkv`. Every node publishes `+switch-master`, `+slave`,
  `+sdown` and `-sdown`. Sentinel clients need proxy routing, because they omit `READONLY`.
* `SORT` compares bytes for ties and for `ALPHA`, so that no node's locale affects the result.
* One shard owns all slots, so the server never replies `CROSSSLOT`, and `ASKING` does nothing.
"""

TITLES = {
    "string": "Strings",
    "generic": "Keys",
    "hash": "Hashes",
    "list": "Lists",
    "set": "Sets",
    "sorted-set": "Sorted sets",
    "stream": "Streams",
    "geo": "Geospatial indexes",
    "hyperloglog": "HyperLogLog",
    "bitmap": "Bitmaps",
    "transactions": "MULTI and WATCH",
    "kv": "Revisions, conditions and leases",
    "pubsub": "Pub/Sub",
    "scripting": "Lua scripts",
    "sessions": "Exactly-once writes",
    "server": "Server",
    "connection": "Connection",
    "cluster": "Cluster",
    "raft": "Raft",
    "sentinel": "Sentinel",
}
WHERE = {
    Kind.LOCAL: "here",
    Kind.READ: "read",
    Kind.WRITE: "log",
    Kind.SLICED: "slices",
    Kind.ALONE: "alone",
    Kind.WATCH: "watch",
    Kind.BLOCKING: "waits",
}


def _where(spec: CommandSpec) -> str:
    return "" if spec.subcommands and spec.low > 1 else WHERE[Kind(spec.kind)]


def _row(spec: CommandSpec) -> str:
    name = spec.name.upper().replace("|", " ")
    usage = f"{name} {spec.syntax}".strip().replace("|", "\\|")
    return f"| `{usage}` | {spec.arity} | {_where(spec)} | {spec.summary}. |\n"


def commands_page() -> str:
    specs = list(standard_commands().all())
    parts = [HEAD, absent_section({spec.name for spec in specs})]
    for group, title in TITLES.items():
        parts.append(f"\n## {title}\n\n| command | arity | where | summary |\n|---|---|---|---|\n")
        parts += [_row(spec) for spec in specs if spec.group == group]
    return "".join(parts)
