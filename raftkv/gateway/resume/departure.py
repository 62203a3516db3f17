"""Tells a client that has only ended its input from one that has closed its socket.

Both look the same on the wire. But the first waits for its replies, and the second has timed out
and may send its requests again. The kernel knows the difference for a client on this machine.
"""

from __future__ import annotations

import ipaddress
import select
import socket
import struct
import sys
from typing import Any, Final

# See sock_diag(7).
_NETLINK_SOCK_DIAG: Final = 4
_SOCK_DIAG_BY_FAMILY: Final = 20
_NLM_F_REQUEST: Final = 1
_ALL: Final = 0xFFFFFFFF
# nlmsghdr and inet_diag_req_v2; the ports and addresses are in network order.
_QUESTION: Final = struct.Struct("=IHH8xBB2xI4s16s16s4xII")
# The message's type, and the state and inode of inet_diag_msg.
_ANSWER: Final = struct.Struct("=4xH10xxB66xI")
_FIN_WAIT: Final = (4, 5)
# The first attribute behind inet_diag_msg: INET_DIAG_SHUTDOWN, with both directions shut down.
_SHUT_DOWN: Final = struct.pack("=HHB", 5, 8, 3)


def has_departed(opened: Any) -> bool | None:
    """Whether the peer of a socket whose input has ended reads no more; None if that is unknown."""
    if sys.platform != "linux":
        return None
    try:
        poll = select.poll()
        poll.register(opened.fileno(), 0)
        # Only an error or a hang-up is reported: a reset, or a Unix socket that has closed.
        if poll.poll(0):
            return True
        return False if opened.family == socket.AF_UNIX else _is_orphan(opened)
    except OSError, ValueError, struct.error:
        return None


def _is_orphan(opened: Any) -> bool | None:
    """Whether no process reads the other end of a TCP connection; None if it is elsewhere.

    A forked child may still hold a socket that its parent has shut down and closed.
    """
    peer, own = opened.getpeername(), opened.getsockname()
    source, target = _packed(peer[0]), _packed(own[0])
    family = socket.AF_INET if len(source) == 4 else socket.AF_INET6
    question = _QUESTION.pack(
        _QUESTION.size, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST, family, socket.IPPROTO_TCP, _ALL,
        struct.pack("!HH", peer[1], own[1]), source, target, _ALL, _ALL,
    )  # fmt: skip
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(question)
        answer = kernel.recv(4096, socket.MSG_DONTWAIT)
    kind, state, inode = _ANSWER.unpack_from(answer)
    if kind != _SOCK_DIAG_BY_FAMILY or state not in _FIN_WAIT:
        return None
    return inode == 0 or answer.startswith(_SHUT_DOWN, _ANSWER.size)


def _packed(host: str) -> bytes:
    return ipaddress.ip_address(host.removeprefix("::ffff:") if "." in host else host).packed
