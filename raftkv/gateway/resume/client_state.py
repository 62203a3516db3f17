"""The states of a gateway's client, and the events that change them. Does no I/O.

    SERVING ----FINISH----> FINISHING ----CLOSE----+
       |                                           |
       +--------LEAVE-----> LEAVING ------CLOSE----+---> CLOSED
       |                                           |
       +----------------------------------CLOSE----+

Losing a link and opening another does not change the state.
"""

from __future__ import annotations

import enum
from typing import Final


class ClientState(enum.Enum):
    """How far a client is from its end.

    Attributes:
        SERVING: Its requests are read and sent to the leader.
        FINISHING: It sends no new batch, and closes after the answer to the batch in flight.
        LEAVING: It sends no new batch, and waits to be handed over to the gateway's next process.
            Its socket is not read, and it gets no new link.
        CLOSED: It has no link and no conversation. Its socket may still be sending replies.
    """

    SERVING = enum.auto()
    FINISHING = enum.auto()
    LEAVING = enum.auto()
    CLOSED = enum.auto()


class ClientEvent(enum.Enum):
    """What ends the service of a client.

    Attributes:
        FINISH: The gateway stops, or does not trust the client's certificate any more.
        LEAVE: The gateway restarts, and the client can continue in the next process.
        CLOSE: The client is closed, aborted or handed over.
    """

    FINISH = enum.auto()
    LEAVE = enum.auto()
    CLOSE = enum.auto()


# Every request checks the state, and a constant is faster than an attribute of an enum.
SERVING: Final = ClientState.SERVING
FINISHING: Final = ClientState.FINISHING
LEAVING: Final = ClientState.LEAVING
CLOSED: Final = ClientState.CLOSED

_TRANSITIONS: Final = {
    SERVING: {ClientEvent.FINISH: FINISHING, ClientEvent.LEAVE: LEAVING, ClientEvent.CLOSE: CLOSED},
    FINISHING: {ClientEvent.CLOSE: CLOSED},
    LEAVING: {ClientEvent.CLOSE: CLOSED},
    CLOSED: {},
}


def state_after(state: ClientState, event: ClientEvent) -> ClientState:
    """Return the next state. An event that the table does not list changes nothing."""
    return _TRANSITIONS[state].get(event, state)
