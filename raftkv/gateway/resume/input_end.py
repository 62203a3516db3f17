"""Judges whether a client whose input has ended is to be served after an outage.

One that has timed out may send its requests again, so these must not run as well. And an element
must be neither popped for a worker that may be gone, nor sent to it.
"""

from __future__ import annotations

from typing import Final

from raftkv.gateway.resume.client_socket import ClientSocket
from raftkv.gateway.resume.command_names import is_blocking_pop
from raftkv.gateway.resume.departure import has_departed
from raftkv.gateway.resume.request_queue import RequestQueue
from raftkv.transport.unread_input import has_hung_up

# An input that ends after so long a wait probably belongs to a client that has timed out.
_PROMPT_S: Final = 0.25


def may_have_left(client: ClientSocket, waited_s: float) -> bool:
    """Whether an element, for which a client has waited so long, might reach nobody."""
    if not client.is_open:
        return True
    is_prompt = waited_s < _PROMPT_S
    # Only a worker that has had to wait costs a system call.
    if is_prompt and client.is_reading and not client.has_ended:
        return False
    opened = client.transport.get_extra_info("socket")
    if not (client.has_ended or has_hung_up(opened)):
        return False
    # A script on this machine may half-close at once, and still read.
    return not is_prompt or has_departed(opened) is not False


class InputEnd:
    """The end of one client's input.

    Attributes:
        is_reached: No more requests follow.
        is_in_doubt: It came late or met an outage, so each new link must judge it again.
    """

    def __init__(self) -> None:
        self.is_reached = self.is_in_doubt = self._is_late = False

    def reach(self, waited_s: float) -> None:
        """Note the end, which has come after its requests had waited for this time."""
        self.is_reached = True
        self.is_in_doubt = self._is_late = waited_s >= _PROMPT_S

    def is_half_close(self, client: ClientSocket, queue: RequestQueue) -> bool:
        """Whether the client still waits for the replies to these requests, and may get them."""
        if client.is_gone:
            return False
        if is_blocking_pop(queue.requests[0]) if queue.requests else not queue.unparsed:
            return False
        is_gone = has_departed(client.transport.get_extra_info("socket"))
        return not (self._is_late if is_gone is None else is_gone)
