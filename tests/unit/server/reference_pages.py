"""Makes docs/reference/commands.md from the command table.

    python -m tests.unit.server.reference_pages

writes it; test_reference_pages.py fails while the page differs.
"""

from __future__ import annotations

from pathlib import Path

from raftkv.server.command_set import standard_commands
from raftkv.server.command_table import CommandSpec, Kind
from tests.unit.server.absent import absent_section

PAGE = Path(__file__).resolve().parents[3] / "docs" / "reference" / "commands.md"

HEAD = """\
# Commands

<!-- Written by `python -m tests.unit.server.reference_pages` from kv/catalog.py. -->

Names, arguments, replies and error texts are those of Redis 7; names and options may be written
in any case. Keys and values are any bytes. A command that is not listed here is answered with
`ERR unknown command`.

*Arity* counts the name too; a negative number means "at least". *Where* says which node carries
the command out:

* `log`: the leader, through the replicated log. Elsewhere it is redirected or proxied.
* `read`: the leader, linearizably, or a follower
  in proxy routing by asking it; any node after `READONLY`, `RAFT READS stale` or `bounded`. After
  unanswered writes of the same connection it goes through the log with them.
* `slices`: as `read`; looks at every key, in slices that leave room for other work. Requests
  after it on the same connection wait for it.
* `alone`: as `read`, one at a time on each connection, because it takes milliseconds.
* `watch`: as `read`, always linearizable; what is found out stays with the connection.
* `waits`: as `log`; where it finds nothing, its client waits [on the leader](#blocking-pops).
* `here`: the node that is asked.

## Transactions

`MULTI` ... `EXEC` is one entry of the log: all of it takes effect at one moment or none of it
does, nothing comes between, and all that it changes has one revision. As in Redis, a command that
is unknown or has a wrong number of words is refused at once and makes `EXEC` answer `EXECABORT`;
any other error is the reply of its command, and the others count. Reads inside go through the log
with the rest.

`WATCH` remembers the modify revision of each key, 0 for a key that does not exist, as a
linearizable read; `EXEC` answers null and does nothing if one is another by then. A key that
expired meanwhile has changed. So has one that was deleted and made again, but not one that did
not exist at `WATCH` and does not exist at `EXEC`. Revisions are replicated, so neither a change
of the leader nor another node in between makes a difference. While keys are watched, reads of the
connection are linearizable, whatever its level.

* On a follower in `redirect` routing a command of the store inside `MULTI` is answered `MOVED`,
  and `EXEC` then `EXECABORT`. In `proxy` routing `EXEC` is forwarded as one request, once.
* `PING`, `ECHO`, `SELECT 0`, `UNWATCH` and `PUBLISH` may be queued. Other commands that are
  answered `here` (`TIME`, too), `KEYS`, `SCAN`, reads of the past and of ranges (`KV GET ... REV`,
  `KV RANGE`, `KV HISTORY`), `KV EXEC`, `KV TXN` and what is about sessions are refused with
  `ERR Command not allowed inside a transaction`; what looks at many keys because thousands of them
  in one entry would hold up every node.
* A transaction has at most `limits.batch_commands_max` commands, and with what is watched fits
  into one request (`limits.request_bytes_max`, `limits.request_arguments_max`); what all
  connections of a node have queued, into `limits.uncommitted_bytes_max`. `CLIENT LIST` shows it
  as `multi-mem`.

`KV TXN` decides and acts in one round trip, after etcd's model:

```text
KV TXN <compares> [<key> <target> <op> <operand>]...
       <commands> [<words> <word>...]...    executed if all compares hold
       <commands> [<words> <word>...]...    executed if not
```

Each list begins with its length, and each command with the number of its words. Targets are
`VALUE` (bytes), `EXISTS` (1 or 0), `CREATE` and `MODIFY` (revisions) and `VERSION`; ops are `=`,
`!=`, `<` and `>`. A key that does not exist has revisions and version 0, and no compare of its
value holds. The reply has three elements: 1 if all compares held or 0, the list of replies, and
the revision of the store after it. Any wrong word refuses the whole. A lock on a name, taken
once:

```text
KV TXN 1 lock EXISTS = 0  1 5 SET lock me PX 10000  1 2 GET lock
```

`KV EXEC <keys> [<key> <revision>]... <commands> [<words> <word>...]...` is a whole `MULTI` in one
request, without state on the connection; `KV REVISIONS key ...` returns what `WATCH` remembers.

## Revisions

Whatever changes the store has a revision, which grows by one: a command, a transaction, or a
slice of keys that expired. `KV GET key [REV revision]` returns a map of a key's `value`, its
`create_revision`, `modify_revision`, `version` (changes since it was created) and `type`. A hash,
list, set or sorted set is shown in whole, as `HGETALL`, `LRANGE`, `SMEMBERS` and `ZRANGE
WITHSCORES` do. With `REV` it is what the key was after that revision, whatever has become of it
and its deadline since; null if it was not there.

```text
KV RANGE <start> <end> | PREFIX <prefix>
         [FROM <key>] [LIMIT <n>] [REV <revision>] [KEYSONLY] [COUNT]
```

returns keys in ascending order of their bytes, from `start` up to but without `end`. An empty
`end` is no end, and an empty `start` is the first key of all. The reply is a map: `revision`,
which it is as of; `more`, 1 or 0; `next`, where to go on, or null; and `items`, each an array of
key, value, create revision, modify revision and version, or with `KEYSONLY` the key. While `more`
is 1, repeat the command with `FROM` the next key and `REV` the revision: all pages are as of the
first, whatever is written meanwhile. A page has `LIMIT` keys (1000 if not given, 10,000 at most),
or fewer above 1 MiB. `COUNT` answers with the number of all keys in the range alone. A start that
is spelled `PREFIX` goes after `FROM`, with an empty start.

Without `REV` a key whose deadline has passed is not there; at a revision it is there until the
revision that removed it. A revision is read as long as the history reaches it
(`limits.history_revisions` and `history_bytes_max`, as the leader has them); `FLUSHALL` ends the
history. Else the error is `ERR revision N is compacted; the oldest available is M`, and above the
newest `ERR revision N is in the future; the newest is M`. `KV HISTORY` is a map of the `newest`
and the `oldest` revision that can be read, the `events` held between them, the `bytes` that they
count for, and the bounds in force, `revisions_kept` and `bytes_kept`.

## Exactly once

A client that got no answer to a write cannot know whether it was executed, and may neither send it
again nor leave it. With a session it can do both:

```text
KV SESSION OPEN [TTL <ms>]                      returns the id of a new session
KV ONCE <session> <number> <lowest> <command> [<arg> ...]
KV OUTCOME <session> <number>                   returns applied and the reply, or fenced
KV SESSION KEEPALIVE <id>                       returns 1, or 0 if the session has ended
KV SESSION CLOSE <id> | INFO <id> | LIST
```

The client numbers its writes from 1, each with another number, in any order. The first copy of a
number that arrives is executed; every further one is answered with the same reply, whatever
became of connections, leaders and nodes in between, and an error is a reply like any other.
`<lowest>` is the lowest number of which the client does not yet know the reply, at most `<number>`:
the results below it are freed, and nothing else frees them. Without copies it is the number itself.

`KV ONCE` takes one write about keys or leases, also `KV EXEC` and `KV TXN`; reads, `MULTI` and
what the node answers itself are refused. `KV OUTCOME` goes through the log like a write: when it
says `fenced`, the number was not executed and never will be, and a late copy is answered
`NOTAPPLIED fenced`.

* Below `<lowest>`, and in a session that has expired or never was, the answer is
  `UNKNOWN session expired`, and nothing is executed. It tells nothing of an earlier copy.
* A session lives for its TTL (60,000 ms; 1,000 to 86,400,000) after the last `KV ONCE`,
  `KV OUTCOME` or `KEEPALIVE`, in [lease time](../concepts/guarantees.md#time): without a leader no
  time passes, so that no failover shortens it. While it lives, nothing in it is dropped.
* It holds 8192 numbers from `<lowest>` on and 4 MiB of results; all sessions together, of which
  there are at most 10,000, hold 256 MiB. Beyond that a new number is refused with `NOTAPPLIED
  session window full`, a new session with `NOTAPPLIED too many sessions`; copies are answered.
* A command whose result is larger than 1 MiB is undone: `NOTAPPLIED result exceeds what a session
  keeps`, which is also what a copy is told.

```text
KV SESSION OPEN                  -> 17
KV ONCE 17 1 1 INCR visits       -> 42
KV ONCE 17 1 1 INCR visits       -> 42        a copy
KV ONCE 17 2 2 LPUSH log entry   -> 9         number 1 is finished
KV OUTCOME 17 2                  -> applied, 9
KV OUTCOME 17 3                  -> fenced
```

## Blocking pops

`BLPOP`, `BRPOP`, `BLMPOP`, `BLMOVE`, `BRPOPLPUSH`, `BZPOPMIN`, `BZPOPMAX` and `BZMPOP` pop what
there is; `XREAD` and `XREADGROUP` with `BLOCK` read new entries of streams. Where there is
nothing, the client waits on the leader until another command puts
something at one of its keys, whatever that command is, and is then served with a pop that goes
through the log. Those who have waited longest are served first, each from the key that got ready. A
timeout is in seconds, maybe with a fraction, and is judged every 50 ms; 0 is no end, and
`timing.request_timeout_ms` does not count. Commands after it on the same connection wait with it.

* **At most once.** An element leaves the store only for a client that was there when its pop was
  proposed. A connection that ends while its pop is on its way takes the element with it, as in
  Redis; so does a pop that ends with `UNKNOWN`, if it was executed. To avoid that, use
  `BLMOVE`, and remove the element from the second list when the work is done.
* Inside `MULTI` and `KV TXN` nothing waits: an empty key is answered with null.
* On a follower in `redirect` routing the answer is `MOVED` at once. In `proxy` routing the wait is
  held by the leader, which is told when the client is gone; until it hears of that, the client
  counts as there.
* The loss of the leader ends the client's connection, on any node, as the death of the one Redis
  does: its library connects again. The pop may have been executed.
* When the leader steps down its waiting clients are sent on, with what is left of their timeout:
  `MOVED` and the end of the connection, or by proxy to the next leader. A pop that is on its way at
  that moment is answered once it is in the log of the next leader, or sent on. A node that stops
  answers `NOTAPPLIED shutting down`.
* `CLIENT UNBLOCK` ends a wait of a client of the same node. All waiting clients together wait for
  at most `limits.blocked_keys_max` keys; one more is `NOTAPPLIED overloaded`, with nothing popped.
* A key that holds another type when the client comes is `WRONGTYPE`; one that gets another type
  later counts as empty.

## Streams and places

* An id that a client leaves open (`XADD key *`) is log time, and so are the times of deliveries.
  They go on when another node leads, and are the same on every node.
* `XREAD` asks the leader, whatever the read level. A wait with `BLOCK` goes on at the next
  leader. Where a follower forwards it (`proxy`), `$` is then the last id of that moment: give the
  last id that you have seen, as Redis advises, and nothing is missed.
* With `~` Redis may keep more entries than `MAXLEN` or `MINID` say; here exactly these stay.
* Distances are computed with operations that have one right result, so all nodes store the same
  for `GEOSEARCHSTORE ... STOREDIST`. The last digit may differ from that of Redis.

## Fields that expire

`HEXPIRE` and its like are those of Redis 7.4, and `HGETEX`, `HSETEX` and `HGETDEL` those of Redis
8.0, also where Redis 7 is the model of all else. A field is over for every command, on every node,
once log time has reached its deadline, and a hash with its last field. The log removes what is
over, so that a watch is told a `put` of the key.

* `HSET` ends the time to live of a field, `HINCRBY` keeps it, and so do `COPY`, `RENAME`, `DUMP`
  and snapshots. `DUMP` of such a hash is read by Redis 7.4 and later.
* Requests are checked before their key is looked at: a wrong one is an error of its own also where
  the key holds another type.
* Where all fields of a hash have a deadline, `INFO` counts it with the keys that expire, and
  events tell the last of them as the deadline of the key. `TTL` answers as Redis does.

## Dumps

`DUMP` and `RESTORE` have the format of Redis, so values move both ways. `RESTORE` reads what Redis
up to 7.4 returns. What `DUMP` returns is read by Redis 5 and later, a stream by Redis 7.0 and
later.

* The node that is asked reads the payload, and refuses what is not readable before it looks for the
  key: a bad payload for a key that exists is no `BUSYKEY`.
* A value may have as many strings as a request (`limits.request_arguments_max`), and unpacked as
  many bytes (`limits.request_bytes_max`).
* `MIGRATE` of Redis sends its keys to the leader, or with `proxy` routing to any node.
* In a stream, a group counts as 32 strings and a consumer as 8.
* `IDLETIME` and `FREQ` are checked and change nothing, as nobody keeps when a key was used.

## Memory limit

`limits.maxmemory` bounds what all keys and values count for, as `INFO memory` shows it in
`used_memory_dataset` and `MEMORY USAGE` for one key: the bytes of key and value, 290 for a key, 112
for a deadline, and for each field of a hash 170 and 150 for its deadline, element of a list 42,
member of a set 100, of a sorted set 220, entry of a stream 160 with 41 for each word, and 220 more
where it is pending. These are fixed numbers, so that all nodes refuse the same; small values of
each type were seen to take 0.8 to 1.2 times as much in the process. The log, the buffers of clients
and a snapshot that is being written or taken come on top.

There is no eviction (`maxmemory-policy noeviction`). Above the limit the commands that may need
more memory are refused with the definite `OOM command not allowed when used memory > 'maxmemory'.`;
`DEL`, pops, `EXPIRE`, `RENAME` and reads go on. The limit is looked at when a command begins, so
that one command, or one transaction, may exceed it by all that it writes. A transaction with a
command that may grow is refused as a whole, with `EXECABORT`.

The limit is a part of the state. The leader proposes it when its config says another one than is in
force, so all nodes shall have the same; `CONFIG GET maxmemory` shows the one in force.

## Compare and set

`SET key value IFEQ old` sets the key if it holds the string `old`, so never a key that does not
exist; `IFNE` sets it if it does not hold that string, so also one that does not exist. Otherwise
the reply is null, and with `GET` the old string in both cases. Neither goes with `NX`, `XX` or
the other. `DELEX key [IFEQ old | IFNE old]` answers 1 or 0. With a condition, another type than a
string is `WRONGTYPE`. As in Redis 8.4, whose digests (`IFDEQ`, `IFDNE`) are not there.

## Leases

A lease is a time to live that keys share and that their owner renews. When it ends, by time or by
`KV LEASE REVOKE`, all keys bound to it are gone for every command at that moment.

```text
KV LEASE GRANT 10000                     -> 3141592653589793, the id
KV SET lock:a me LEASE 3141592653589793  set and bound in one step
KV LEASE KEEPALIVE 3141592653589793      -> 10000, the remaining milliseconds
```

* A lease lives for 100 ms to 365 days. Ids are numbers from 1 to 2^53 - 1, random unless `ID`
  gives one; there are at most `limits.leases_max` leases, and `limits.lease_keys_max` keys to
  each. A key has one lease at most.
* A lease that is not there, or over, is answered `NOLEASE no such lease`; `TTL` answers null.
  `TTL` answers a map with `id`, `ttl_ms`, `remaining_ms`, `key_count`, and with `KEYS` also
  `keys`. Pages of `LIST` hold at most 1000 ids.
* All go through the log, inside `MULTI`, `KV TXN` and `KV EXEC` too. Time is [lease
  time](../concepts/guarantees.md#leases): a change of the leader never shortens a lease.
* Leases and bindings have no revision. The keys of a lease that is over are removed like those
  whose time to live has ended, in slices, each under one revision; until then nobody sees them.
  The id of such a lease can be granted again once they are removed.
* A command that replaces a whole key takes it from its lease, as it takes the time to live away:
  `SET` (unless `KEEPTTL` is given), `SETEX`, `MSET`, `GETSET`, `COPY` onto it, and what stores a
  result (`SUNIONSTORE`, `BITOP`, ...). One that changes a part of it, or its time to live, does
  not: `APPEND`, `INCR`, `HSET`, `EXPIRE`, `PERSIST`. `RENAME` takes the lease along; a copy has
  none. `DEL` ends the binding with the key. A key that has both ends with whichever ends first.

## Scripts

`EVAL`, `EVALSHA` and their `_RO` forms run Lua 5.1 with what Redis gives it: `redis.call`,
`redis.pcall`, `cjson`, `cmsgpack`, `struct`, `bit`. A script is atomic, and what it has changed is
replicated, [not the script](../adr/0038-scripts-run-on-the-leader.md). Scripts are known by their
digests on every node, also after a change of leader: all that came by `SCRIPT LOAD`, and the last
500 of `EVAL`.

* A script may take half of the shortest election timeout (150 ms by default) and 64 MiB. After
  that it ends with an error, and nothing of it was done. So `SCRIPT KILL` never finds one.
* It may change 8 MiB, or `limits.request_bytes_max` if that is less. Inside `MULTI` and `KV ONCE`
  its result may have 1 MiB.
* Writes of others wait while it runs. Divide long work into several scripts.
* `redis.call('TIME')` is [log time](../concepts/guarantees.md#time), in milliseconds.
* `redis.call` takes the commands that Redis allows there, but none of `KV`, and of those that a
  node answers by itself only `PING`, `ECHO`, `TIME`, `PUBLISH` and `SPUBLISH`. A message is
  published once the script has taken effect, and the script is told 0 receivers.
* `EVAL_RO` runs where reads are answered, at the read level of the connection.

`FUNCTION LOAD` adds a library, whose functions `FCALL` and `FCALL_RO` call by their names on any
node. The same limits hold for them, and while a library is loaded. What it keeps in variables of
its own is no data: it is lost with the leader, or earlier. `FUNCTION RESTORE` adds all libraries
of a payload or none.

## Users

Users, rules and errors are those of Redis 7: `ACL SETUSER ann on >secret ~app:* +@read`, then `AUTH
ann secret`. Users belong to the cluster, so a change counts on all nodes, and also for connections
that are open ([how a cluster is protected](../security.md)). It differs from Redis in this:

* `KV` and `RAFT` have categories of their own. `KV EXEC`, `KV EVAL` and what else holds another
  request are judged by what is inside, and keys by their names in any database.
* Users never see a key that they may not read. `KEYS` and `SCAN` leave it out, and so do `MONITOR`
  and keyspace events. `RANDOMKEY`, `KV RANGE`, a watch of a prefix and `CLIENT TRACKING ... BCAST`
  need a rule that covers all keys they could tell of: `~app:*` for `KV RANGE PREFIX app:1`.
* As soon as the user `default` needs a password, connections that have not logged in need it, too.
  A connection ends if it listens to something that its user may not know any more.
* `EXEC` is refused as a whole if one of its commands is not allowed any more.
* `ACL LIST` and `ACL GETUSER` show `$` and a salted hash for each password, which `ACL SETUSER`
  takes, but Redis does not; `#` and Redis' hash are taken as well. Rules about commands are shown
  in the order in which they were given.
* `ACL LOG` has what the asked node has refused. What scripts were refused is on the leader, without
  the address of the client.
* `ACL SAVE` has nothing to do, and `ACL LOAD` nothing to load.

## Watches

`KV WATCH KEY key | PREFIX prefix [FROM revision] [PREV]` tells a connection every change of a key,
or of all keys with a prefix (an empty one is that of every key), in the order of revisions, **each
exactly once and none left out**. Any node serves it, leader or not, from the changes that it has
applied. `FROM` names the first revision to be told, which may be of the past or to come; without it
a watch begins after the newest one of that node, so everything that is written after the reply is
told. `PREV` adds the value before each change. The reply is a map with the number of the `watch` on
its connection and the `revision` after which it begins. A watch waits for nothing: `FROM` in the
next call, on the same or another node, goes on where it was left.

What one command, `EXEC` or `KV TXN` changes has one revision and is one message; a key that changed
several times in it is told once. Messages are pushes in RESP3, and in RESP2, where a watch makes
a subscriber of the connection, messages of a channel that nobody can publish to:

```text
RESP3   >5 "kv-watch" <watch> "events" <revision> [<event> ...]
        >4 "kv-watch" <watch> "progress" <revision>
        >5 "kv-watch" <watch> "compacted" <oldest> <reached>
RESP2   *3 "message" "kv-watch:<watch>" ["events" <revision> [<event> ...]]       and so on
event   [<what> <key> <type> <value> <deadline> <create revision> <version> <value before>]
```

*What* is `put`, `delete` or `expire`; a change of the deadline is a `put`, and the end of a lease,
by time or by `KV LEASE REVOKE`, an `expire` of its keys. Values of strings are
told; of other types the value is null, and read with the command of its type. The deadline is in ms
of Unix time, 0 for none. What a key that is gone had is null or 0, as is the value before without
`PREV`.

* `progress` says that everything up to a revision has been told, for a watch from a future revision
  up to that. It comes within 5 seconds when
  revisions passed by that were not for the watch, and on demand: `KV PROGRESS [watch ...]` sends it
  for each, in front of its reply.
* A client that reads slowly costs no memory: what it has not been told waits in the
  [history](../adr/0024-a-bounded-history.md). When that has been cut past what it needs, it gets
  `compacted` with the oldest revision from which it can be told, and the newest up to which it was
  told everything, and the watch ends. `FROM` a revision that is gone is answered
  `ERR revision 3 is compacted; the oldest available is 4`. `FLUSHALL` cuts the history.
* When the values in one message would exceed a quarter of `limits.output_buffer_bytes_max` and
  `limits.value_bytes_max`, all of them are null: read them with `KV GET key REV revision`.
* With `durability.sync` other than `always`, a loss of power on a quorum may take changes that were
  told, and give their revisions to others: who watches then has to read anew.
* `KV UNWATCH [watch ...]` ends watches, all without a number, and answers how many; no message
  follows the reply. `RESET` and the end of the connection end them, too.
* A node that is cut off from the leader tells nothing new; `RAFT STALENESS` on the connection says
  how far it may be behind. The [client library](python-api.md) looks after that and changes nodes.
* Watches and subscriptions of a node may take `limits.uncommitted_bytes_max` of memory together
  with queued transactions.

**Keyspace notifications** are for clients of Redis: with `CONFIG SET notify-keyspace-events`, which
has Redis' flags, each node publishes the changes that it applies in `__keyspace@0__:<key>` and
`__keyevent@0__:<event>` to its own subscribers, at most once. They are made of the same changes as
watches, the same on every node. So the event says what became of a key: `set`, `hset` or `hdel`,
`rpush` or `lpop`, `sadd` or `srem`, `zadd` or `zrem` by whether it grew or lost something,
`expire`, `persist`, `del`, `expired`, `new`. `INCR` is a `set`, and `RENAME` a `del` and a `set`.

## Publish and subscribe

As in Redis, a message is delivered **at most once** and kept nowhere. Any node takes `SUBSCRIBE`
and `PUBLISH`; a message goes to the subscribers of the node that was asked at once, and over the
links between nodes to those of every other node, in the order in which its connection published.
It is lost for a node whose link is down at that moment or has a quarter of
`limits.peer_queue_bytes_max` waiting; the metrics count such losses. What must not be missed
belongs into a key. `PUBLISH` counts the subscribers on the node that was asked, as in Redis
Cluster; `PUBSUB` looks at that node, too.

* `PUBLISH` and the commands that subscribe wait until everything sent before on their connection is
  answered. So whoever hears of a write may read it, and after an `UNKNOWN` nothing is published.
* In RESP2 a connection with subscriptions takes the commands that change them, `PING`, `QUIT` and
  `RESET`. In RESP3 it takes every command; messages come as pushes between two replies.
* A subscriber that leaves more than `limits.push_buffer_bytes_max` of messages unread gets all to
  there, then `ERR client too slow: messages exceed limits.push_buffer_bytes_max`, and is closed.
* Shard channels (`SSUBSCRIBE`, `SPUBLISH`) are a name space of their own, served by every node.
* `PUBLISH` and `SPUBLISH` may be queued in `MULTI`: the node that is asked publishes them when the
  transaction has certainly been executed, and not when its outcome is `UNKNOWN`. The other commands
  are refused there.
* A pattern has at most 1024 bytes, a channel `limits.key_bytes_max`.

## Client-side caching

`CLIENT TRACKING ON` has the modes of Redis: keys that were read, or all keys with a prefix
(`BCAST`), `OPTIN`, `OPTOUT` and `REDIRECT`. Any node serves it, leader or not, from the changes
that it has applied. What a client keeps may be as old as a read of the level `stale` on that node.
Rather too much is told than too little:

* Everything is to be forgotten after `FLUSHALL` and after more changes than the history holds, and
  again and again while the node has no leader, or may be further behind than the longest
  `timing.election_timeout_ms`.
* `NOLOOP` is accepted, but changes that a client makes itself are told it, too: nothing in the log
  says whose they are.
* Several keys may be in one message, and more than 1000 at once are told as all keys.
* The registered keys of a node may take 64 MiB. Above that the oldest are told as changed.

## What takes long

`SLOWLOG` and `LATENCY` tell what a request took as its client saw it: from the moment when this
node had read it to its answer, in whole milliseconds, with all waits for the disk, for other nodes
and for a leader. Requests that were sent together and carried out together are one entry, which
shows the first of them. The node that the client is connected to has the entry.

* Not measured are the waits that a client asks for (`BLPOP`), and what a node answers at once, such
  as `PING` and reads of the levels `lease`, `bounded` and `stale`.
* `LATENCY LATEST` and `HISTORY` know the event `command`, once `latency-monitor-threshold` is set.
  `LATENCY HISTOGRAM` has one histogram, `write`, of all writes that this node proposed as leader;
  commands have no times of their own.

## Snapshots and memory

`SAVE` and `BGSAVE` write a snapshot of the node that is asked, and `LASTSAVE` says when one last
held everything. No write needs that to be safe. `MEMORY STATS` has the names of Redis; what this
process cannot know about its allocator is 0, and its ratios are 1.

## What differs from Redis

* A `SELECT` that is refused ends the connection. Inside `MULTI` it takes only the database that is
  in use. `SWAPDB` takes two databases with up to 10,000 keys
  ([why](../adr/0039-a-database-is-a-part-of-the-name.md)).
* `WAIT` answers at once how many other nodes have a write for certain, a majority without the
  leader. More may have it, but nobody has to wait for them.
* `DEL` and `UNLINK` are the same; `TOUCH` counts keys.
* `OBJECT IDLETIME` is always 0, as nobody keeps when a key was used. `OBJECT FREQ` is refused, as
  by a Redis without an LFU policy.
* `CLIENT NO-EVICT`, `CLIENT NO-TOUCH` and `ASKING` are accepted and change nothing.
* `MONITOR` shows the requests of this node's clients as they arrive, those of a transaction between
  `MULTI` and `EXEC`. Words are cut after 4096 bytes. A monitor that leaves more than
  `limits.push_buffer_bytes_max` unread is closed.
* `CLIENT PAUSE` holds back the requests of this node's clients, not those that other nodes forward.
  Of a connection with a write that waits, everything after it waits, too.
* `CLIENT LIST` shows in `cmd` the subcommand of the caller only. Sizes of buffers that this server
  does not have are 0.
* `CONFIG SET` changes `maxclients`, `maxmemory-clients`, `timeout`, `tcp-keepalive`,
  `notify-keyspace-events`, `slowlog-log-slower-than`, `slowlog-max-len`,
  `latency-monitor-threshold` and the [limits of users and
  addresses](../security.md#limits-of-users-and-addresses), until the node stops. Names without a
  meaning here, such as `hz` and `zset-max-listpack-entries`, are accepted and change nothing.
  What a client may rely on (`appendfsync`, `save`, `maxmemory-policy`, ...) takes only the value in
  force, and the error says what decides. `CONFIG GET` always shows what is in force.
* In `INFO`, `used_memory` is what the process takes, and `used_memory_dataset` what `maxmemory`
  bounds. The fields `rdb_...` tell of this node's snapshots, which hold what its log no longer
  does. Offsets of the replication are entries of the log. `keyspace_hits` and `keyspace_misses`
  count the reads that this node answered.
* `KV ONCE`, which our own clients send, counts in `INFO commandstats` as the write inside it, and
  is shown as that in `MONITOR` and `SLOWLOG`.
* `INFO commandstats` counts calls; commands have no durations of their own, because they are
  carried out in batches.
* `SENTINEL` knows one master, `raftkv`: the leader. `+switch-master`, `+slave`, `+sdown` and
  `-sdown` are published by every node to its own subscribers. Clients in Sentinel mode read from
  replicas without `READONLY`, so they want `proxy` routing.
* `SORT` puts elements of equal weight in the order of their bytes; Redis leaves it open. `ALPHA`
  compares bytes, whatever the locale.
* The server never answers `CROSSSLOT`: one shard owns all slots. Cluster-aware clients may
  refuse such a command themselves; hash tags (`{user}:1`, `{user}:2`) help.
"""

TITLES = {
    "string": "Strings",
    "generic": "Keys",
    "hash": "Hashes",
    "list": "Lists",
    "set": "Sets",
    "sorted-set": "Sorted sets",
    "stream": "Streams",
    "geo": "Places",
    "hyperloglog": "Approximate counts",
    "bitmap": "Bits",
    "transactions": "Transactions on a connection",
    "kv": "Revisions, conditions and leases",
    "pubsub": "Messages",
    "scripting": "Lua scripts",
    "sessions": "Writes that are executed once",
    "server": "Server",
    "connection": "Connection",
    "cluster": "Cluster",
    "raft": "raftkv",
    "sentinel": "Sentinel",
}
PLACES = {
    Kind.LOCAL: "here",
    Kind.READ: "read",
    Kind.WRITE: "log",
    Kind.SLICED: "slices",
    Kind.ALONE: "alone",
    Kind.WATCH: "watch",
    Kind.BLOCKING: "waits",
}


def _place(spec: CommandSpec) -> str:
    return "" if spec.subcommands and spec.low > 1 else PLACES[Kind(spec.kind)]


def _row(spec: CommandSpec) -> str:
    name = spec.name.upper().replace("|", " ")
    usage = f"{name} {spec.syntax}".strip().replace("|", "\\|")
    return f"| `{usage}` | {spec.arity} | {_place(spec)} | {spec.summary}. |\n"


def commands_page() -> str:
    """The whole page."""
    specs = list(standard_commands().all())
    parts = [HEAD, absent_section({spec.name for spec in specs})]
    for group, title in TITLES.items():
        parts.append(
            f"\n## {title}\n\n| command | arity | where | what it does |\n|---|---|---|---|\n"
        )
        parts += [_row(spec) for spec in specs if spec.group == group]
    return "".join(parts)


if __name__ == "__main__":
    PAGE.write_text(commands_page())
