"""The state of a move, which the cluster holds, and which changes only by compare-and-set."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Literal

import msgspec
from msgspec.structs import replace

from raftkv import Client
from raftkv.errors import CommandError, RaftKvError
from raftkv.kv.commands.move import NOT_THE_MOVER
from raftkv.migrate.staging import repeated
from raftkv.types.move_routes import routes_in, text_of


class Request(msgspec.Struct, frozen=True):
    """What `raftkv switch` asks of the mover.

    Attributes:
        is_unfenced: The operator keeps the writers away from a Redis that cannot be fenced.
        is_taken: The mover has begun, so the request can no longer be withdrawn.
    """

    id: int
    pause_s_max: float
    is_unfenced: bool
    is_taken: bool = False


class Answer(msgspec.Struct, frozen=True):
    """The mover's answer to the request with this id; `refusal` is empty after a switch.

    `pause_s` is None if the switch was interrupted, so that nobody has measured it.
    """

    id: int
    pause_s: float | None = None
    refusal: str = ""


class Notes(msgspec.Struct, frozen=True, kw_only=True):
    """The part of the state that the store does not interpret. It is stored as JSON.

    Attributes:
        place: The `host:port` of the Redis of the current or last move.
        is_inward: Redis is the source.
        phase: `none` while a new move checks that the target is empty. A move is `abandoned` if it
            was cancelled while Redis could not be reached.
        moved: For each Redis, the cluster's number for each database of its last move.
        users: A digest of Redis' users, once they have been copied.
        run_id: That of the Redis process which the mover was last connected to.
        connection: The id of that connection.
        fence_before: Redis' own values of the settings that fence it.
        key_rules: The rules that each of Redis' users has lost, while Redis is the target.
    """

    place: str = ""
    is_inward: bool = True
    phase: Literal["none", "following", "switching", "switched", "cancelled", "abandoned"] = "none"
    moved: dict[str, dict[int, int]] = {}
    users: str = ""
    run_id: str = ""
    connection: int = 0
    fence_before: list[str] = []
    key_rules: dict[bytes, list[bytes]] = {}
    request: Request | None = None
    answer: Answer | None = None


class State(msgspec.Struct, frozen=True):
    """A `kv.state.system.move.Move`, with its notes decoded."""

    number: int
    mover: int
    fenced: int
    routes: dict[str, bytes]
    notes: Notes

    @property
    def place(self) -> str:
        return self.notes.place

    @property
    def route(self) -> bytes:
        return self.routes.get(self.place, b"")

    @property
    def databases(self) -> dict[int, int]:
        return self.notes.moved.get(self.place, {})

    @property
    def is_under_way(self) -> bool:
        return self.mover != 0

    @property
    def unfenced(self) -> int:
        """`fenced` without the databases of this move."""
        return self.fenced & ~sum(1 << one for one in self.databases.values())

    def changed(self, **fields: Any) -> State:
        """Return a copy with other values for some of its fields, of its notes, or `route`."""
        if "route" in fields:
            fields["routes"] = self.routes | {fields.get("place", self.place): fields.pop("route")}
        own = {name: fields.pop(name) for name in self.__struct_fields__ if name in fields}
        return replace(self, **own, notes=replace(self.notes, **fields))


class Record:
    """Reads and changes the state in the cluster."""

    def __init__(self, client: Client[bytes]) -> None:
        self._client = client

    def read(self) -> State:
        try:
            return _state_of(self._client.execute("RAFT", "MOVESTATE"))
        except CommandError as error:
            raise RaftKvError(f"a move needs an administrator and raftkv 0.8.0: {error}") from None

    def update(self, change: Callable[[State], State]) -> State:
        """Apply a change, which may be called again if another process changes the state first."""
        state = self.read()
        while (wanted := change(state)) != state:
            fields = wanted.mover, wanted.fenced, text_of(wanted.routes)
            notes = msgspec.json.encode(wanted.notes)
            # A repetition finds another number, and so changes nothing.
            send = partial(self._client.execute, "RAFT", "MOVESET", state.number, *fields, notes)
            state = _state_of(repeated(send))
            if replace(state, number=wanted.number) == wanted:
                break
        return state

    def update_as(self, token: int, /, **fields: Any) -> State:
        """Change some fields, unless the move has another mover by now."""
        return self.update(lambda state: owned_by(token, state).changed(**fields))


def owned_by(token: int, state: State) -> State:
    if state.mover != token:
        raise RaftKvError(NOT_THE_MOVER.removeprefix("ERR "))
    return state


def _state_of(reply: list[Any]) -> State:
    number, mover, fenced, routes, notes = reply
    try:
        decoded = msgspec.json.decode(notes or b"{}", type=Notes)
    except msgspec.DecodeError as error:
        raise RaftKvError(f"cannot read the notes of RAFT MOVESTATE: {error}") from None
    return State(number, mover, fenced, routes_in(routes), decoded)
