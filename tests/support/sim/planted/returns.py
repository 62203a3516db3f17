"""Planted bugs that lose the job of a worker that has left, or deliver it twice."""

from __future__ import annotations

from typing import Any

from raftkv.gateway.resume.client import ResumedClient
from raftkv.gateway.resume.leader_watch import LeaderWatch
from raftkv.gateway.resume.resumer import Resumer
from raftkv.gateway.resume.session_pool import SessionPool
from raftkv.kv.apply import exactly_once, returned_pops
from raftkv.kv.catalog.databases import client_name
from raftkv.kv.state.system.sessions import KeptPop, Sessions
from raftkv.server.blocking.blocked_clients import BlockedClients, BlockedRun
from raftkv.server.blocking.returns import Returns
from raftkv.server.forwarding.receiver import ForwardReceiver
from raftkv.server.resume import liveness
from tests.support.sim.mix import FIRST_MISHAP_SEED
from tests.support.sim.planted.registry import mutant, patched

_WITHHOLDS = ResumedClient._withholds_element
_FENCE = Sessions.fence
_EXECUTE = returned_pops._execute


def _bug(name: str, rule: str, owner: Any, **replacements: Any) -> None:
    mutant(name, rule, FIRST_MISHAP_SEED)(lambda: patched(owner, **replacements))


def _nothing(*_: object) -> None:
    pass


# ---------------------------------------------------------------- the gateway


def _send_anyway(client: ResumedClient, kind: int, body: bytes) -> bool:
    if withholds := _WITHHOLDS(client, kind, body):
        client.write(body)
    return withholds


_RETURN_POPS = LeaderWatch._return_pops


async def _try_once(watch: LeaderWatch, probe: Any) -> None:
    due = [*watch.pool.to_return]
    try:
        await _RETURN_POPS(watch, probe)
    finally:
        for session in due:
            watch.pool.note_returned(session, 0)


_bug("no return", "a gateway returns the pop of a worker that has left",
     SessionPool, return_pop=SessionPool.discard)  # fmt: skip
_bug("return after reply", "a pop is returned only if no byte of its reply was written",
     ResumedClient, _withholds_element=_send_anyway)  # fmt: skip
_bug("reply to departed", "a gateway sends no element after the end of a worker's input",
     ResumedClient, _withholds_element=_nothing)  # fmt: skip
_bug("return unconfirmed", "a session stays open until its return has committed",
     LeaderWatch, _return_pops=_try_once)  # fmt: skip
_bug("return not inherited", "the next process of a gateway finishes its returns",
     Resumer, take_over_returns=_nothing)  # fmt: skip
_bug("returned session kept", "a session is closed after its return",
     SessionPool, note_returned=lambda pool, session, _: pool.to_return.pop(session))  # fmt: skip


# ---------------------------------------------------------------- the store


def _keep_pop(sessions: Sessions, session: Any, number: int) -> None:
    if number not in session.answers:
        _FENCE(sessions, session, number)


def _keep_result(sessions: Sessions, session: Any, number: int) -> None:
    kept, size_bytes = session.answers.get(number, (None, 0))
    if isinstance(kept, KeptPop):
        session.answers[number] = kept.result, size_bytes
    else:
        _FENCE(sessions, session, number)


def _within_limit(keyspace: Any, kept: KeptPop) -> object:
    is_full = keyspace.dataset.used > keyspace.dataset.bound
    return 0 if is_full else returned_pops.return_kept(keyspace, kept)


def _at_other_end(keyspace: Any, command: tuple[Any, ...]) -> object:
    if command[0] == returned_pops._LIST_PUSH:
        command = (*command[:2], 1 - command[2], *command[3:])
    return _EXECUTE(keyspace, command)


_bug("return twice", "a repeated return does nothing", Sessions, fence=_keep_pop)
_bug("resend after return", "a resend never gets a result that was returned",
     Sessions, fence=_keep_result)  # fmt: skip
_bug("return at the limit", "a return ignores the memory limit",
     exactly_once, return_kept=_within_limit)  # fmt: skip
_bug("return to database 0", "an element returns to its own database",
     returned_pops, place_of=lambda _keyspace, key, _generation: client_name(key))  # fmt: skip
_bug("return after flush", "a return does nothing after a flush",
     returned_pops, place_of=lambda _keyspace, key, _generation: key)  # fmt: skip
_bug("return at other end", "an element returns to the end from which it was popped",
     returned_pops, _execute=_at_other_end)  # fmt: skip
_bug("return of old score", "a member that was added again keeps its newer score",
     returned_pops, _NX=0)  # fmt: skip
_bug("return without TTL", "a key that a pop has emptied gets its deadline back",
     returned_pops, restore_lifetime=_nothing, has_expired=_nothing)  # fmt: skip


# ---------------------------------------------------------------- the leader

_FINISH = BlockedRun.finish


def _return_numbered(run: BlockedRun, result: Any) -> None:
    if run.wrapper and run.asker.quitting and isinstance(result, list) and result:
        opcode, end = run.pop.command[:2]
        keyspace = run._clients._replica.store._keyspace
        generation = keyspace.system.generations[returned_pops.database_of(result[0])]
        origin = opcode, end, result[0], generation, 0, 0
        run._clients.give_back(returned_pops.return_command(origin, result))
    _FINISH(run, result)


def _stay_absent(_liveness: Any, gateway: Any) -> None:
    gateway.looks = 0


_bug("no direct return", "a leader returns the pop of its own client that has left",
     BlockedClients, give_back=_nothing)  # fmt: skip
_bug("no forwarded return", "a follower returns the pop of its own client that has left",
     ForwardReceiver, send_origin=_nothing)  # fmt: skip
_bug("late pop kept", "a node returns a pop that commits after its client was told UNKNOWN",
     Returns, resolve=_nothing)  # fmt: skip
_bug("return marker missed", "a node repeats a return only if the log does not show it",
     Returns, on_applied=_nothing)  # fmt: skip
_bug("leader returns numbered", "only the owner of a session returns a numbered pop",
     BlockedRun, finish=_return_numbered)  # fmt: skip
_bug("blocking pop unnumbered", "KV ONCE numbers every attempt of a blocking pop",
     BlockedClients, number_attempts=_nothing)  # fmt: skip
_bug("empty attempt kept", "an attempt in KV ONCE that finds nothing leaves its number unused",
     exactly_once, is_empty_attempt=_nothing)  # fmt: skip
_bug("silent gateway served", "the workers of a silent gateway are passed over",
     liveness, _ABSENT_LOOKS=liveness._SILENT_LOOKS)  # fmt: skip
_bug("silent for good", "a gateway's workers are served again after its silence",
     liveness.GatewayLiveness, _serve_again=_stay_absent)  # fmt: skip
_bug("silent follower served", "the workers of a silent follower are passed over",
     ForwardReceiver, _pass_over_silent=_nothing)  # fmt: skip
