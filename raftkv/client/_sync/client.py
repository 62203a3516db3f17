# Made from client/_async/client.py by `python -m tests.tools.sync_client`: change it there.
"""The blocking client: construction, views, transactions, watches and iterators.

client.retry_policy decides where requests go and which are retried; client.commands builds them.
Single-command methods are in client._sync.methods, connections in client._sync.pool.

A cancelled or interrupted call closes its connection, so a later caller cannot read its reply. A
write that was already sent may have been executed, but a blocking pop is undone.

The connections and the session are reached only through a `PerProcess`, so a forked child has its
own.
"""

from __future__ import annotations

import math
import os
import random
import time
import warnings
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Literal, Self, cast, overload

from raftkv.client import commands, retry_policy
from raftkv.client import exactly_once as once
from raftkv.client._sync.dicts import Dict, SharedState
from raftkv.client._sync.keeper import Keeper
from raftkv.client._sync.methods import Methods
from raftkv.client._sync.pool import Lifetime, Pool
from raftkv.client._sync.recipes import Recipes
from raftkv.client._sync.refresher import Refresher
from raftkv.client._sync.waiting import caller, finished, for_each, sleep
from raftkv.client._sync.watch import Watch
from raftkv.client.calls import Call
from raftkv.client.exactly_once import BACKGROUND_REQUEST_S_MAX
from raftkv.client.pipeline import Commands, results_of
from raftkv.client.protocol import (
    Argument,
    encode_request,
    parse_addresses,
    parse_database,
    parse_login,
    parse_parameters,
    uses_tls_urls,
)
from raftkv.client.read_levels import Level, ReadOptions, SeenPosition
from raftkv.client.recipes.dict_values import Codec, StrictJson
from raftkv.client.recipes.dicts import DictSteps
from raftkv.client.redis_py import client_options, explained
from raftkv.client.retry_policy import Pause, Request
from raftkv.client.revision_commands import build_history
from raftkv.client.sessions import Outcome, SharedSessions
from raftkv.client.status import NodeStatus, merge_statuses, status_from_reply, unqueried
from raftkv.client.topology import Route
from raftkv.client.transactions import QueueCommands, Transaction, transact
from raftkv.client.waits import close_request, outcome_request
from raftkv.client.watching import WatchState
from raftkv.errors import ConnectFailedError, ConnectionLostError, RequestError
from raftkv.system.threads import PerProcess, current_process
from raftkv.types.cluster_ids import parse_cluster_id

if TYPE_CHECKING:
    from raftkv.client.tls import Tls


# Attributes that `_open` sets, and that are not pickled.
_UNPICKLED: Final = ("_pools", "_keepers", "_dicts", "_random")
# The clients that were last unpickled. Later copies share their connections and session, or a
# process pool would open a session for each job.
_received: Final[dict[bytes, Client[Any]]] = {}
_RECEIVED_MAX: Final = 16


class Pipeline[V](Commands):
    """Commands to send in one round trip; created by `Client.pipeline`."""

    def __init__(self, client: Client[V], *, transaction: bool = False) -> None:
        super().__init__()
        self._client = client
        self._is_atomic = transaction

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.calls.clear()

    def execute(self, *, raise_first: bool = True, raise_on_error: bool = True) -> list[Any]:
        """Send the queued commands and return their results, in order.

        Args:
            raise_first: False to return errors in the result list instead of raising.
            raise_on_error: The name of `raise_first` in redis-py.

        Raises:
            RequestError: The first error. Commands before and after it may have been executed.
        """
        calls = self.take_calls()
        raise_first = raise_first and raise_on_error
        if self._is_atomic and calls:
            return self._client.transaction(
                lambda transaction: transaction.calls.extend(calls), raise_first=raise_first
            )
        replies = self._client.converse([call.request for call in calls]) if calls else []
        return results_of(calls, replies, decode=self._client.decode, raise_first=raise_first)


class Client[V](Methods[V], Recipes[V]):
    """A cluster client that any number of threads may share.

    Args:
        nodes: `host:port` of one or more nodes, as a list or a comma-separated string. The client
            discovers the other nodes. Each may be a URL, such as `redis://host:port/3` for
            database 3.
        deadline_s: Timeout of each call in seconds, including retries.
        reach_s_max: Seconds to keep trying while no node is reachable, or too few to elect a
            leader. Defaults to `deadline_s`.
        decode: True to return keys and values as `str` instead of `bytes`.
        connections_max: Maximum number of concurrent calls; further calls wait. Lease and session
            keepalives do not count.
        keep_state: True to reuse a connection after a command such as SELECT or READONLY has
            changed its state. Meant for interactive use by one thread.
        exactly_once: False to send writes at most once, without a session; a lost reply then raises
            `IndefiniteError`. `keep_state` implies False.
        tls: True to connect over TLS. Implied by a `rediss://` URL, `cacert` or `cert`.
        cacert: File with the CA certificates to trust. Defaults to the system's CAs.
        cert: Client certificate file.
        key: Private key file for `cert`, if that file does not contain the key.
        user: User name, which can also be given as `redis://user:password@host:port`. Defaults to
            the user `default`.
        password: Password for `user`.
        cluster_id: Use only nodes of the cluster with this id; others count as unreachable. By
            default, the client stays with the first cluster that it finds, or a later restore.

    Every method raises `DefiniteError` if the command was certainly not executed, and
    `IndefiniteError` if it may have been; see `outcome`.
    """

    @overload
    def __init__(
        self: Client[bytes], nodes: str | Iterable[str], *, deadline_s: float = ...,
        reach_s_max: float | None = ..., decode: Literal[False] = ...,
        connections_max: int = ..., keep_state: bool = ..., exactly_once: bool = ...,
        tls: bool = ..., cacert: str | None = ..., cert: str | None = ..., key: str | None = ...,
        user: str | None = ..., password: str | None = ..., cluster_id: str | None = ...,
    ) -> None: ...  # fmt: skip
    @overload
    def __init__(
        self: Client[str], nodes: str | Iterable[str], *, deadline_s: float = ...,
        reach_s_max: float | None = ..., decode: Literal[True],
        connections_max: int = ..., keep_state: bool = ..., exactly_once: bool = ...,
        tls: bool = ..., cacert: str | None = ..., cert: str | None = ..., key: str | None = ...,
        user: str | None = ..., password: str | None = ..., cluster_id: str | None = ...,
    ) -> None: ...  # fmt: skip
    @explained("Client")
    def __init__(
        self, nodes: str | Iterable[str], *, deadline_s: float = retry_policy.DEADLINE_S_DEFAULT,
        reach_s_max: float | None = None, decode: bool = False,
        connections_max: int = 64, keep_state: bool = False, exactly_once: bool = True,
        tls: bool = False, cacert: str | None = None, cert: str | None = None,
        key: str | None = None, user: str | None = None, password: str | None = None,
        cluster_id: str | None = None,
    ) -> None:  # fmt: skip
        nodes = nodes if isinstance(nodes, str) else tuple(nodes)
        addresses = parse_addresses(nodes, allows_database=True)
        self._route = Route(
            addresses,
            first=random.SystemRandom().randrange(len(addresses)),
            patience_s=reach_s_max or math.inf,
            database=parse_database(nodes),
            login=parse_login(nodes, user, password),
            cluster_id=None if cluster_id is None else parse_cluster_id(cluster_id),
        )
        files, ignored = parse_parameters(nodes)
        for warning in ignored:
            warnings.warn(warning, stacklevel=3)
        if "" in (cacert, cert, key):
            # An unset variable must not turn TLS off.
            raise ValueError("cacert, cert and key must name a file or be None, got ''")
        trusted = None
        if tls or cacert or cert or key or uses_tls_urls(nodes):
            # Imported lazily: ssl is slow to load.
            from raftkv.client.tls import Tls

            trusted = Tls(
                cacert or files.get("cacert"), cert or files.get("cert"), key or files.get("key")
            )
        self._connections_max = connections_max
        self._tls: Tls | None = trusted
        self._keep_state = keep_state
        self._in_background = False
        self._reading: ReadOptions | None = None
        self._session_deadline_s = deadline_s if exactly_once and not keep_state else None
        self._identity = os.urandom(16)
        self._deadline_s = deadline_s
        self._reach_s_max = reach_s_max
        self.decode = decode
        self._open()

    def _open(self) -> None:
        """Prepare the connections and the session, which each process opens when it needs them."""
        # Without state, so that forked workers do not retry in step.
        self._random = random.SystemRandom()
        self._pools = PerProcess(
            partial(
                Pool, Lifetime(), self._connections_max,
                keep_state=self._keep_state, tls=self._tls,
            )
        )  # fmt: skip
        self._dicts = SharedState()
        self._keepers: PerProcess[Keeper] | None = None
        if self._session_deadline_s is not None:
            helper = self.within(BACKGROUND_REQUEST_S_MAX).in_background()
            helper._route = self._route.unpinned
            self._keepers = PerProcess(partial(Keeper, helper.converse, self._session_deadline_s))

    @property
    def _pool(self) -> Pool:
        return self._pools.get()

    @property
    def _keeper(self) -> Keeper | None:
        return None if self._keepers is None else self._keepers.get()

    @property
    def _sessions(self) -> SharedSessions | None:
        return None if self._keepers is None else self._keepers.get().sessions

    def __getstate__(self) -> object:
        return {name: value for name, value in vars(self).items() if name not in _UNPICKLED}

    def __setstate__(self, state: Any) -> None:
        vars(self).update(state)
        earlier = _received.pop(self._identity, None)
        if earlier is None or self._keep_state or earlier._pool.lifetime.is_closed:
            self._open()
        else:
            vars(self).update({name: vars(earlier)[name] for name in _UNPICKLED})
        _received[self._identity] = self
        for identity in tuple(_received)[:-_RECEIVED_MAX]:
            _received.pop(identity, None)

    def __copy__(self) -> Self:
        view = object.__new__(type(self))
        vars(view).update(vars(self))
        return view

    @classmethod
    def from_url(cls, url: str, **options: Any) -> Client[Any]:
        """Create a client from a URL; redis-py's option names are accepted too."""
        return cls(url, **client_options(options))

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close the connections, watches, mirrors and session; later calls fail."""
        self._enter_loop()
        try:
            if self._keeper is not None:
                self._keeper.stop()
        finally:
            self._close_session()
            self._pool.close()

    def _enter_loop(self) -> None:
        if self._pool.enter_loop() and self._keeper is not None:
            self._keeper.forget_worker()

    def _close_session(self) -> None:
        """Send KV SESSION CLOSE without waiting; if that is lost, the session just expires."""
        sessions = self._sessions
        if sessions is None:
            return
        unused = (sessions.current, *sessions.waits.idle.copy(), *sessions.waits.spent.copy())
        requests = [close_request(session.id) for session in unused if session is not None]
        if payload := b"".join(encode_request(request.arguments) for request in requests):
            self._pool.send_and_close(self._route.choose(time.monotonic()), payload)

    def _view(
        self,
        *,
        route: Route | None = None,
        deadline_s: float | None = None,
        reading: ReadOptions | None = None,
    ) -> Client[V]:
        view: Client[V] = object.__new__(Client)
        view.__dict__.update(self.__dict__)
        view._route = route or self._route
        view._reading = reading or self._reading
        view._deadline_s = self._deadline_s if deadline_s is None else deadline_s
        return view

    def within(self, deadline_s: float) -> Client[V]:
        """Return a view of this client with another deadline; it shares the connections."""
        return self._view(deadline_s=deadline_s)

    @property
    def deadline_s(self) -> float:
        """Timeout of each call in seconds, including retries."""
        return self._deadline_s

    def within_at_most(self, deadline_s: float | None) -> Client[V]:
        """Return a client view whose timeout is at most `deadline_s`."""
        if deadline_s is None or deadline_s >= self._deadline_s:
            return self
        return self._view(deadline_s=deadline_s)

    def in_background(self) -> Client[V]:
        """Return a view of this client for keepalives, whose calls bypass `connections_max`.

        It shares the connections but never queues for one.
        """
        view = self._view()
        view._in_background = True
        return view

    def node(self, address: str) -> Client[V]:
        """Return a client view pinned to one node; it raises on redirects and never retries."""
        urls = [address]
        lacks_tls = uses_tls_urls(urls) and self._tls is None
        if lacks_tls or parse_login(urls) not in (None, self._route.login):
            raise ValueError("a view has the TLS settings and the login of its client")
        return self._view(route=self._route.pin(parse_addresses(urls)[0]))

    def reading(self, level: Level, *, bound_ms: int | None = None) -> Client[V]:
        """Return a view of this client with another read level; it shares the connections.

        Args:
            level: `lease` is linearizable, and a leader with a valid lease serves it at once. Any
                node serves `bounded` and `stale`.
            bound_ms: Maximum staleness for `bounded`, in milliseconds.

        Raises:
            ValueError: The level or the bound is invalid.
        """
        return self._view(reading=ReadOptions(level, bound_ms=bound_ms))

    def session(self) -> Client[V]:
        """Return a client view that reads from any node, with read-your-writes consistency.

        Its reads are monotonic, but may miss recent writes of other callers.
        """
        return self._view(reading=ReadOptions("stale", seen=SeenPosition()))

    def pipeline(self, transaction: bool = False) -> Pipeline[V]:
        """Return an empty pipeline, which is atomic only with `transaction=True`."""
        return Pipeline(self, transaction=transaction)

    def transaction(
        self,
        compute: Callable[[Transaction], object],
        *watched: commands.Text,
        raise_first: bool = True,
    ) -> list[Any]:
        """Execute commands atomically, and retry if a watched key changes first.

        Args:
            compute: Reads through this client and queues commands on the `Transaction` passed to
                it. Called again after each conflict, until the deadline. If it raises, nothing is
                executed.
            watched: Keys that must not change between the call of `compute` and execution.
            raise_first: False to return errors in the result list instead of raising.

        Returns:
            One result per command, in order.

        Raises:
            NotAppliedError: The watched keys kept changing until the deadline.
            RequestError: The request failed, or one command failed and the others were executed.
        """
        end_s = time.monotonic() + self._deadline_s
        steps = transact(
            watched,
            end_s=end_s, clock=time.monotonic, rand=self._random.random,
            decode=self.decode, raise_first=raise_first,
        )  # fmt: skip
        value: object = None
        while True:
            try:
                step = steps.send(value)
            except StopIteration as stop:
                return cast("list[Any]", stop.value)
            value = None
            if isinstance(step, QueueCommands):
                finished(compute(step.transaction))
            elif isinstance(step, Pause):
                sleep(step.seconds)
            else:
                value = self.within(max(0.0, end_s - time.monotonic())).run(step)

    def watch(
        self, key: Argument | None = None, *, prefix: Argument | None = None,
        from_revision: int | None = None, prev: bool = False,
    ) -> Watch[V]:  # fmt: skip
        """Watch a key, or all keys with a prefix, for changes.

        Each change is delivered exactly once and in order, even if nodes fail. See
        docs/reference/python-api.md.

        Args:
            key: Key to watch.
            prefix: Key prefix to watch instead of `key`; empty for all keys.
            from_revision: First revision to deliver, at least 1. By default the watch starts after
                all writes acknowledged so far, to any client.
            prev: True to include previous values.

        Raises:
            CompactedError: `from_revision` has been compacted.
            ConnectFailedError: No node was reachable before the deadline.
            NoLeaderError: `from_revision` is None, and no leader can report the latest one.
            ValueError: Both or neither of `key` and `prefix` are given, or the revision is below 1.
        """
        self._enter_loop()
        if self._pool.lifetime.is_closed:
            raise ConnectFailedError(retry_policy.CLOSED)
        watching: WatchState[V] = WatchState(
            self._route,
            key=key,
            prefix=prefix,
            from_revision=from_revision,
            prev=prev,
            decode=self.decode,
            reach_s_max=self._reach_s_max or self._deadline_s,
            rand=self._random.random,
        )
        if from_revision is None and not self._route.pinned:
            # The node that serves the watch may not have applied this client's writes yet.
            history = self.reading("linearizable").run(build_history())
            watching.resume_after(history["newest"])
        watch = Watch(watching, self._pool.tls)
        self._pool.keep(watch)
        watch.start()
        return watch

    @property
    def addresses(self) -> tuple[str, ...]:
        """Addresses of all known nodes, configured or discovered."""
        return self._route.addresses

    @property
    def leader(self) -> str | None:
        """Address of the last known leader, or None."""
        return self._route.leader

    def execute(self, *arguments: Argument) -> Any:
        """Send any command and return its raw reply."""
        call = commands.build_execute(*arguments)
        reply = self.run(call)
        if self._keep_state and reply in (b"OK", "OK", b"RESET", "RESET"):
            self._route.keep_state(call.request.arguments)
        return reply

    def scan_iter(
        self, *, match: commands.Text | None = None, count: int | None = None,
        kind: str | None = None,
    ) -> Iterator[V]:  # fmt: skip
        """Iterate over all keys with SCAN; takes the same options as `scan`.

        A key that exists throughout the iteration is yielded at least once.
        """
        cursor = 0
        while True:
            cursor, keys = self.scan(cursor, match=match, count=count, kind=kind)
            yield from keys
            if cursor == 0:
                return

    def range_iter(
        self, start: commands.Text = "", end: commands.Text = "", *,
        prefix: commands.Text | None = None, limit: int | None = None,
        revision: int | None = None, keys_only: bool = False,
    ) -> Iterator[Any]:  # fmt: skip
        """Iterate over a key range in ascending order, with values and revisions.

        All pages are read at the same revision, regardless of concurrent writes. See `range_page`
        for the arguments and items.

        Raises:
            CommandError: The revision was compacted, possibly between two pages.
        """
        resume: commands.Text | None = None
        while True:
            page = self.range_page(
                start, end, prefix=prefix, resume=resume, limit=limit, revision=revision,
                keys_only=keys_only,
            )  # fmt: skip
            yield from page["items"]
            resume, revision = page["next"], page["revision"]
            if resume is None:
                return

    def status(self) -> list[NodeStatus]:
        """Return a `NodeStatus` for every node."""
        statuses: dict[str, NodeStatus] = {}
        # Connecting to a node may reveal more members.
        while missing := unqueried(self.addresses, statuses):
            answers = for_each(self.node_status, missing)
            statuses.update(zip(missing, answers, strict=True))
        return merge_statuses(list(statuses.values()))

    def node_status(self, address: str) -> NodeStatus:
        """Return the status of one node, waiting at most one second, or three with a password."""
        call = commands.make_call(partial(status_from_reply, address), "RAFT", "STATUS")
        # A node that has just lost its leader answers no login for two seconds.
        tries = 1 if self._route.login is None else 3
        left_s = self._deadline_s
        end_s = time.monotonic() + left_s
        while True:
            try:
                return self.node(address).within(min(left_s, 1.0)).run(call)
            except RequestError as error:
                tries, left_s = tries - 1, end_s - time.monotonic()
                if not tries or left_s <= 0 or not isinstance(error, ConnectFailedError):
                    return NodeStatus(address=address, error=str(error))

    def run[T](self, call: Call[T]) -> T:
        """Send a `Call` built by `client.commands` and return its result."""
        (reply,) = self.converse([call.request])
        return call.result(reply, decode=self.decode)

    def converse(self, requests: list[Request]) -> list[object]:
        """Send requests, with retries and redirects; return a reply or an error for each."""
        process = current_process()
        pool = self._pools.get(process)
        keeper = None if self._keepers is None else self._keepers.get(process)
        if pool.enter_loop() and keeper is not None:
            keeper.forget_worker()
        sessions = None if keeper is None else keeper.sessions
        end_s = time.monotonic() + self._deadline_s + sum(one.waits_s for one in requests)
        me = caller()

        def begin() -> retry_policy.Conversation:
            return once.converse(
                sessions, self._reading, self._route, requests,
                end_s=end_s, reach_s_max=self._reach_s_max or self._deadline_s,
                clock=time.monotonic, rand=self._random.random, caller=me,
            )  # fmt: skip

        if keeper is not None and any(request.takes for request in requests):
            keeper.start_if_needed(will_wait=True)
        try:
            turn_s_max = None if self._in_background else max(0.0, self._deadline_s)
            return pool.converse(me, self._route, begin, turn_s_max=turn_s_max)
        except ConnectionLostError:
            if all(request.reads for request in requests):
                raise ConnectFailedError(retry_policy.CLOSED) from None
            raise
        finally:
            if keeper is not None:
                keeper.start_if_needed()

    def outcome(self, error: RequestError) -> Outcome:
        """Return the `Outcome` of the write that raised `error`.

        If the write was not executed, it never will be: the cluster rejects any copy that is still
        in flight.

        Raises:
            ValueError: `error` is not an indefinite error of an exactly-once write.
            OutcomeUnknownError: The session has expired, so the outcome cannot be determined.
            RequestError: The cluster did not reply; try again.
        """
        write = once.write_of(error)
        outcome = once.known_outcome(self._sessions, write)
        if outcome is None:
            (reply,) = self.converse([outcome_request(*write)])
            outcome = once.learn_outcome(self._sessions, write, reply)
        return once.decoded_outcome(outcome, decode=self.decode)

    # Keep this method last: in the signatures after it, `dict` would not mean the builtin.
    def dict(self, name: commands.Text, *, codec: Codec | None = None) -> Dict:
        """Return the replicated dict stored in the hash `name`.

        Args:
            name: Key of the hash.
            codec: An object or module with `dumps` and `loads` for the values; JSON by default.
        """
        seen = self._reading.seen if self._reading else None
        writer = self._view(reading=ReadOptions("linearizable", seen=seen))
        background = self.reading("linearizable").in_background()
        steps = DictSteps(name, codec or StrictJson())
        new_refresher = partial(Refresher, background, self._pools)
        return Dict(self, writer, steps, self._dicts, new_refresher)
