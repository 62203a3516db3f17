"""The command queue of a pipeline, with the same methods as the clients.

Each client's subclass adds `execute`. A pipeline saves round trips but is not a transaction: other
clients' commands may run in between, and each command succeeds or fails on its own.

Not thread-safe.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import cache
from inspect import Parameter, Signature
from typing import TYPE_CHECKING, Any, Concatenate

from raftkv.client import (
    collection_commands,
    commands,
    lease_commands,
    message_commands,
    revision_commands,
)
from raftkv.client.calls import Call
from raftkv.client.protocol import Argument
from raftkv.client.redis_py import explain_arguments, missing_method
from raftkv.errors import RaftKvError


def method_of(build: Callable[..., Any], run: Callable[..., Any]) -> Any:
    """Copy a command builder's name, docstring and signature to the method `run`."""
    name = build.__name__.removeprefix("build_")
    run.__name__ = name
    run.__qualname__ = name
    run.__doc__ = build.__doc__
    run.__signature__ = _signature_of(build)  # type: ignore[attr-defined]
    return run


@cache
def _signature_of(build: Callable[..., Any]) -> Signature:
    """Return the signature of the method generated from a command builder."""
    signature = inspect.signature(build)
    this = Parameter("self", Parameter.POSITIONAL_OR_KEYWORD)
    result = str(signature.return_annotation).removeprefix("Call[").removesuffix("]")
    return signature.replace(
        parameters=[this, *signature.parameters.values()], return_annotation=result
    )


def _queued[PipelineT: Commands, **P](
    build: Callable[P, Call[Any]],
) -> Callable[Concatenate[PipelineT, P], PipelineT]:
    """Return a method that queues the call that `build` creates."""

    def run(self: PipelineT, *arguments: P.args, **options: P.kwargs) -> PipelineT:
        try:
            self.calls.append(build(*arguments, **options))
        except TypeError:
            explain_arguments(run.__name__, build, arguments, options)
            raise
        return self

    method: Any = method_of(build, run)
    method.__signature__ = method.__signature__.replace(return_annotation="Self")
    typed: Callable[Concatenate[PipelineT, P], PipelineT] = method
    return typed


def results_of(
    calls: list[Call[Any]], replies: list[object], *, decode: bool, raise_first: bool
) -> list[Any]:
    """Return the result or error of each call.

    Raises:
        RaftKvError: The first error, if `raise_first`.
    """
    results: list[Any] = []
    for call, reply in zip(calls, replies, strict=True):
        try:
            results.append(call.result(reply, decode=decode))
        except RaftKvError as error:
            if raise_first:
                raise
            results.append(error)
    return results


class Commands:
    """Queues the commands of a pipeline or transaction; command methods return `self`."""

    def __init__(self) -> None:
        self.calls: list[Call[Any]] = []

    def __len__(self) -> int:
        return len(self.calls)

    if not TYPE_CHECKING:  # Type checkers should still report unknown names.

        def __getattr__(self, name: str) -> Any:
            raise missing_method(self, name, sender="command")

    def take_calls(self) -> list[Call[Any]]:
        """Return the queued calls and clear the queue."""
        taken, self.calls = self.calls, []
        return taken

    def command[PipelineT: Commands](self: PipelineT, *arguments: Argument) -> PipelineT:
        """Queue any command; its raw reply is returned."""
        self.calls.append(commands.build_execute(*arguments))
        return self

    execute_command = _queued(commands.build_execute_command)
    set = _queued(commands.build_set)
    set_get = _queued(commands.build_set_get)
    get = _queued(commands.build_get)
    getdel = _queued(commands.build_getdel)
    getex = _queued(commands.build_getex)
    getset = _queued(commands.build_getset)
    setnx = _queued(commands.build_setnx)
    setex = _queued(commands.build_setex)
    psetex = _queued(commands.build_psetex)
    mget = _queued(commands.build_mget)
    mset = _queued(commands.build_mset)
    msetnx = _queued(commands.build_msetnx)
    strlen = _queued(commands.build_strlen)
    append = _queued(commands.build_append)
    getrange = _queued(commands.build_getrange)
    substr = _queued(commands.build_substr)
    setrange = _queued(commands.build_setrange)
    incr = _queued(commands.build_incr)
    decr = _queued(commands.build_decr)
    incrby = _queued(commands.build_incrby)
    decrby = _queued(commands.build_decrby)
    incrbyfloat = _queued(commands.build_incrbyfloat)
    delete = _queued(commands.build_delete)
    delex = _queued(commands.build_delex)
    unlink = _queued(commands.build_unlink)
    exists = _queued(commands.build_exists)
    touch = _queued(commands.build_touch)
    expire = _queued(commands.build_expire)
    pexpire = _queued(commands.build_pexpire)
    expireat = _queued(commands.build_expireat)
    pexpireat = _queued(commands.build_pexpireat)
    ttl = _queued(commands.build_ttl)
    pttl = _queued(commands.build_pttl)
    expiretime = _queued(commands.build_expiretime)
    pexpiretime = _queued(commands.build_pexpiretime)
    persist = _queued(commands.build_persist)
    type = _queued(commands.build_type)
    keys = _queued(commands.build_keys)
    scan = _queued(commands.build_scan)
    randomkey = _queued(commands.build_randomkey)
    get_revision = _queued(revision_commands.build_get_revision)
    range_page = _queued(revision_commands.build_range_page)
    range_count = _queued(revision_commands.build_range_count)
    history = _queued(revision_commands.build_history)
    staleness = _queued(commands.build_staleness)
    rename = _queued(commands.build_rename)
    renamenx = _queued(commands.build_renamenx)
    copy = _queued(commands.build_copy)
    dbsize = _queued(commands.build_dbsize)
    flushdb = _queued(commands.build_flushdb)
    flushall = _queued(commands.build_flushall)
    ping = _queued(commands.build_ping)
    echo = _queued(commands.build_echo)
    time = _queued(commands.build_time)
    info = _queued(commands.build_info)
    hset = _queued(collection_commands.build_hset)
    hsetnx = _queued(collection_commands.build_hsetnx)
    hget = _queued(collection_commands.build_hget)
    hmget = _queued(collection_commands.build_hmget)
    hgetall = _queued(collection_commands.build_hgetall)
    hdel = _queued(collection_commands.build_hdel)
    hexists = _queued(collection_commands.build_hexists)
    hlen = _queued(collection_commands.build_hlen)
    hkeys = _queued(collection_commands.build_hkeys)
    hvals = _queued(collection_commands.build_hvals)
    hincrby = _queued(collection_commands.build_hincrby)
    hincrbyfloat = _queued(collection_commands.build_hincrbyfloat)
    hscan = _queued(collection_commands.build_hscan)
    lpush = _queued(collection_commands.build_lpush)
    rpush = _queued(collection_commands.build_rpush)
    lpop = _queued(collection_commands.build_lpop)
    rpop = _queued(collection_commands.build_rpop)
    llen = _queued(collection_commands.build_llen)
    lrange = _queued(collection_commands.build_lrange)
    lindex = _queued(collection_commands.build_lindex)
    lset = _queued(collection_commands.build_lset)
    lrem = _queued(collection_commands.build_lrem)
    ltrim = _queued(collection_commands.build_ltrim)
    lmove = _queued(collection_commands.build_lmove)
    blpop = _queued(collection_commands.build_blpop)
    brpop = _queued(collection_commands.build_brpop)
    blmove = _queued(collection_commands.build_blmove)
    lpos = _queued(collection_commands.build_lpos)
    sadd = _queued(collection_commands.build_sadd)
    srem = _queued(collection_commands.build_srem)
    sismember = _queued(collection_commands.build_sismember)
    smismember = _queued(collection_commands.build_smismember)
    smembers = _queued(collection_commands.build_smembers)
    scard = _queued(collection_commands.build_scard)
    spop = _queued(collection_commands.build_spop)
    srandmember = _queued(collection_commands.build_srandmember)
    smove = _queued(collection_commands.build_smove)
    sinter = _queued(collection_commands.build_sinter)
    sunion = _queued(collection_commands.build_sunion)
    sdiff = _queued(collection_commands.build_sdiff)
    sscan = _queued(collection_commands.build_sscan)
    zadd = _queued(collection_commands.build_zadd)
    zincrby = _queued(collection_commands.build_zincrby)
    zrem = _queued(collection_commands.build_zrem)
    zscore = _queued(collection_commands.build_zscore)
    zmscore = _queued(collection_commands.build_zmscore)
    zcard = _queued(collection_commands.build_zcard)
    zcount = _queued(collection_commands.build_zcount)
    zrank = _queued(collection_commands.build_zrank)
    zrange = _queued(collection_commands.build_zrange)
    bzpopmin = _queued(collection_commands.build_bzpopmin)
    bzpopmax = _queued(collection_commands.build_bzpopmax)
    zpopmin = _queued(collection_commands.build_zpopmin)
    zpopmax = _queued(collection_commands.build_zpopmax)
    zremrangebyscore = _queued(collection_commands.build_zremrangebyscore)
    zscan = _queued(collection_commands.build_zscan)
    setbit = _queued(collection_commands.build_setbit)
    getbit = _queued(collection_commands.build_getbit)
    bitcount = _queued(collection_commands.build_bitcount)
    publish = _queued(message_commands.build_publish)
    xadd = _queued(message_commands.build_xadd)
    xlen = _queued(message_commands.build_xlen)
    xrange = _queued(message_commands.build_xrange)
    xread = _queued(message_commands.build_xread)
    xgroup_create = _queued(message_commands.build_xgroup_create)
    xreadgroup = _queued(message_commands.build_xreadgroup)
    xack = _queued(message_commands.build_xack)
    eval = _queued(message_commands.build_eval)
    evalsha = _queued(message_commands.build_evalsha)
    script_load = _queued(message_commands.build_script_load)
    lease_grant = _queued(lease_commands.build_lease_grant)
    lease_keepalive = _queued(lease_commands.build_lease_keepalive)
    lease_revoke = _queued(lease_commands.build_lease_revoke)
    lease_ttl = _queued(lease_commands.build_lease_ttl)
    lease_list = _queued(lease_commands.build_lease_list)
    lease_attach = _queued(lease_commands.build_lease_attach)
    lease_detach = _queued(lease_commands.build_lease_detach)
