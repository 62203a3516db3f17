"""The parts of systemd that tests need: unit files, and the socket of `Type=notify`."""

from __future__ import annotations

import re
import shlex
import socket
import time

from tests.support.repo import ROOT

UNITS = ROOT / "raftkv" / "deploy" / "units"
WAIT_S = 60


def values(unit, key):
    """Return every value of a key in a unit file."""
    return re.findall(rf"^{key}=(.*)$", (UNITS / unit).read_text(), re.MULTILINE)


def commands(unit):
    """Return the arguments of each `ExecStart`, with systemd's escapes removed."""
    lines = values(unit, "ExecStart")
    assert not any(set("$%") & set(re.sub(r"\$\$|%%", "", line)) for line in lines)
    return [shlex.split(line.replace("$$", "$").replace("%%", "%")) for line in lines]


class NotifySocket(socket.socket):
    """Receives a service's notifications. `name` is the value for `NOTIFY_SOCKET`."""

    def __init__(self, name):
        super().__init__(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.name = str(name)
        self.bind(re.sub("^@", "\0", self.name))

    def take(self):
        """Return the messages that have arrived."""
        messages = []
        self.setblocking(False)
        try:
            while True:
                messages.append(self._receive())
        except BlockingIOError:
            return messages

    def wait_for(self, key, pattern=".*"):
        """Return the next message with a matching value, and drop those before it."""
        end_s = time.monotonic() + WAIT_S
        while True:
            self.settimeout(max(0.001, end_s - time.monotonic()))
            message = self._receive()
            if key in message and re.fullmatch(pattern, message[key]):
                return message

    def _receive(self):
        return dict(line.split("=", 1) for line in self.recv(4096).decode().split("\n"))
