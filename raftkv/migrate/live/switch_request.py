"""Asks the running mover to switch, and waits for its answer."""

from __future__ import annotations

import secrets
import time
from typing import Final

from raftkv.errors import IndefiniteError, RaftKvError
from raftkv.migrate.live.record import Answer, Record, Request, State
from raftkv.types.move_routes import HOLD, TO_CLUSTER, TO_REDIS

_POLL_S: Final = 0.05
# How long the mover may take to notice the request, and then to prepare the switch.
_NOTICE_S: Final = 15.0
_PREPARE_S: Final = 120.0
# How much longer than its limit a switch may take before the mover counts as dead.
_OVERDUE_S: Final = 3.0
# The token of no process.
_NOBODY: Final = 1


def request_switch(record: Record, pause_s_max: float, *, is_unfenced: bool) -> State:
    """Return the state after the switch.

    Raises:
        RaftKvError: Nothing has changed.
        IndefiniteError: The mover has stopped during the switch, or the cluster does not answer.
    """
    request = Request(1 + secrets.randbits(52), pause_s_max, is_unfenced)

    def asked(state: State) -> State:
        if not state.is_under_way or state.notes.request:
            return state
        return state.changed(request=request, answer=None)

    state = record.update(asked)
    if not state.is_under_way:
        server = state.place if state.route == TO_REDIS else "the cluster"
        advice = f"{server} takes the writes" if state.route else "see raftkv import --follow"
        raise RaftKvError(f"no move is under way; {advice}")
    # An earlier call may have been interrupted.
    request = state.notes.request or request
    stage, since_s = None, time.monotonic()
    while state.notes.request and state.notes.request.id == request.id:
        if stage != (stage := (state.notes.request.is_taken, state.notes.phase)):
            since_s = time.monotonic()
        if time.monotonic() - since_s > _patience_s(state.notes.request, state):
            if state.notes.phase == "switched" and state.route != HOLD:
                break  # Only the replicas of Redis are left.
            _give_up(record, state)
        time.sleep(_POLL_S)
        try:
            state = record.read()
        except RaftKvError as error:
            raise IndefiniteError(f"{error}; the mover may still switch: see its output") from None
    if state.notes.phase != "switched":
        answer = state.notes.answer or Answer(0)
        refusal = answer.refusal if answer.id == request.id else "the move has ended"
        raise RaftKvError(f"not switched: {refusal.removesuffix('.')}")
    return state


def _patience_s(request: Request, state: State) -> float:
    if state.notes.phase in ("switching", "switched"):
        return request.pause_s_max + _OVERDUE_S
    return _PREPARE_S if request.is_taken else _NOTICE_S


def _give_up(record: Record, seen: State) -> None:
    """Raise, after undoing what can be undone without Redis; return if the mover has gone on."""
    notes = seen.notes
    fields: dict[str, object] = {}
    command = f"raftkv {'import' if notes.is_inward else 'export'} URL --follow"
    if notes.phase == "switched" or (notes.is_inward and seen.route != TO_REDIS):
        raise IndefiniteError(
            f"the mover has stopped during the switch, and applications may be waiting; repeat "
            f"{command} now, which finishes or undoes the switch"
        )
    if notes.request and notes.request.is_taken:
        # The mover may only be frozen, and must not go on.
        fields = {"mover": _NOBODY, "phase": "following"}
        if not notes.is_inward:
            fields |= {"route": TO_CLUSTER, "fenced": seen.unfenced}
    wanted = seen.changed(request=None, **fields)
    if record.update(lambda state: wanted if state == seen else state).notes == wanted.notes:
        raise RaftKvError(f"not switched: the mover does not answer; is {command} running?")
