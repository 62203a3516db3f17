"""Passes the sockets of a gateway's clients, with their state, to its next process.

They travel in a *parcel*: one end of a Unix socket pair, in whose queue they wait as descriptors
(SCM_RIGHTS). So any number of clients takes a single descriptor, and the kernel ensures the rest:

* Nobody can read a client's socket while it is in the parcel.
* Receiving empties the parcel, so the state is used once, whoever else holds the parcel.
* Once nobody holds it, the connections in it close.

The state is a file in memory (memfd), which only Linux has.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import os
import socket
import sys
from dataclasses import dataclass, field
from typing import Final

from raftkv.errors import ProtocolError
from raftkv.gateway.resume.dismissal import dismiss_saved
from raftkv.gateway.resume.saved_state import (
    SavedClient,
    SavedReturn,
    decode_state,
    encode_state,
    return_for,
)

IS_SUPPORTED: Final = sys.platform == "linux"
_MFD_CLOEXEC: Final = 1
# Linux passes no more in one message.
_DESCRIPTORS_MAX: Final = 253
# The one byte of a message. The first has the state, and the others have the sockets in its order.
_STATE: Final = b"S"
_CLIENTS: Final = b"C"

_log = logging.getLogger("raftkv.gateway")


@dataclass(slots=True)
class Handover:
    """Clients between two processes.

    Attributes:
        addresses: Where the gateway that accepted them listened.
        returns: The pops that are still to be undone.
    """

    addresses: list[str] = field(default_factory=list)
    clients: list[tuple[socket.socket, SavedClient]] = field(default_factory=list)
    returns: list[SavedReturn] = field(default_factory=list)

    @property
    def is_empty(self) -> bool:
        return not (self.clients or self.returns)

    def close(self) -> None:
        """Give up the clients, after an error for each of their unanswered requests."""
        for connection, saved in self.clients:
            dismiss_saved(connection, saved)
            self.returns += return_for(saved)
        self.clients.clear()


def pack(handover: Handover) -> socket.socket:
    """Move the clients into a parcel.

    Raises:
        OSError: Memory or descriptors ran out. The clients are closed.
    """
    with contextlib.closing(handover), contextlib.ExitStack() as on_failure:
        sender, parcel = socket.socketpair()
        on_failure.enter_context(parcel)
        with sender, open(_create_memory_file("raftkv-gateway"), "wb") as state:
            sender.setblocking(False)
            saved = (one for _, one in handover.clients)
            state.writelines(encode_state(handover.addresses, saved, handover.returns))
            state.flush()
            # systemd drops a socket whose other end has closed. This way, it does so once the
            # parcel is opened, and no sooner.
            socket.send_fds(sender, [_STATE], [state.fileno(), sender.fileno()])
            descriptors = [connection.fileno() for connection, _ in handover.clients]
            for first in range(0, len(descriptors), _DESCRIPTORS_MAX):
                socket.send_fds(sender, [_CLIENTS], descriptors[first : first + _DESCRIPTORS_MAX])
        on_failure.pop_all()
        while handover.clients:
            handover.clients.pop()[0].close()
    return parcel


def _create_memory_file(name: str) -> int:
    """Return the descriptor of a new memfd, also on builds of Python that lack the function."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name)
    import ctypes  # Only here, because the clients wait while a gateway starts.

    create = getattr(ctypes.CDLL(None, use_errno=True), "memfd_create", None)
    if create is None:
        raise OSError(errno.ENOSYS, "the C library has no memfd_create")
    descriptor: int = create(name.encode(), _MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


def unpack(parcel: socket.socket) -> Handover:
    """Empty and close a parcel, and return the clients that can be served; the others close."""
    messages: list[tuple[bytes, list[int]]] = []
    with parcel, contextlib.suppress(OSError):
        parcel.setblocking(False)
        while (message := socket.recv_fds(parcel, 1, _DESCRIPTORS_MAX))[0]:
            messages.append(message[:2])
    handover = Handover()
    unused = {one for _, descriptors in messages for one in descriptors}
    try:
        if messages:
            handover.addresses, saved, handover.returns = _read_state(*messages[0])
            for number, (_, descriptors) in enumerate(messages[1:]):
                # At its limit on descriptors, this process gets only the first of a message.
                group = saved[number * _DESCRIPTORS_MAX : (number + 1) * _DESCRIPTORS_MAX]
                for descriptor, client in zip(descriptors, group, strict=False):
                    os.set_inheritable(descriptor, False)
                    handover.clients.append((socket.socket(fileno=descriptor), client))
                    unused.remove(descriptor)
            if missing := len(saved) - len(handover.clients):
                _log.warning("closing %d clients of the previous process: too many files", missing)
                taken = {id(one) for _, one in handover.clients}
                for client in saved:
                    handover.returns += [] if id(client) in taken else return_for(client)
    except (OSError, ProtocolError) as error:
        _log.warning("closing the clients of the previous process: %s", error)
        handover.close()
    finally:
        for descriptor in unused:
            os.close(descriptor)
    return handover


def _read_state(
    kind: bytes, descriptors: list[int]
) -> tuple[list[str], list[SavedClient], list[SavedReturn]]:
    if kind != _STATE or not descriptors:
        raise ProtocolError("another process has taken their state")
    with open(descriptors[0], "rb", closefd=False) as state:
        return decode_state(state)
