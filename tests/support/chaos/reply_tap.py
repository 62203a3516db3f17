"""A TCP relay that shows what a server still sends to clients that have already closed."""

from __future__ import annotations

import contextlib
import socket
import socketserver
import threading

from raftkv.client.protocol import split_address


class ReplyTap(socketserver.ThreadingTCPServer):
    """Listens on loopback within its `with` block, and passes on each end of input at once.

    Attributes:
        replies: All that the server has sent on each connection.
        unanswered: The last request of each client that closed without its reply.
    """

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, target: str) -> None:
        super().__init__(("127.0.0.1", 0), _Relay)
        self.target, self.address = split_address(target), f"127.0.0.1:{self.server_address[1]}"
        self.replies: list[bytearray] = []
        self.unanswered: list[bytes] = []

    def __enter__(self) -> ReplyTap:
        threading.Thread(target=self.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()


class _Relay(socketserver.BaseRequestHandler):
    server: ReplyTap
    _request = b""

    def handle(self) -> None:
        self.server.replies.append(replies := bytearray())
        with contextlib.suppress(OSError), socket.create_connection(self.server.target) as target:
            threading.Thread(target=self._pass_requests, args=(target,), daemon=True).start()
            while data := target.recv(65536):
                replies += data
                self._request = b""
                with contextlib.suppress(OSError):
                    self.request.sendall(data)

    def _pass_requests(self, target: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := self.request.recv(65536):
                self._request = data
                target.sendall(data)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_WR)
        if self._request:
            self.server.unanswered.append(self._request)
