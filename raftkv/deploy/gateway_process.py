"""`raftkv gateway` as a child process, for `raftkv up` and `raftkv.testing`.

Its state is read from its log, so it needs no further port.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from pathlib import Path

from raftkv.deploy.node_process import NodeProcess

_LISTENING = re.compile(r"^listening on redis://(\S+)\n", re.MULTILINE)
_STATE = re.compile(r"^\S+ \w+ (?:ready|not ready: (.*))\n", re.MULTILINE)


class GatewayProcess(NodeProcess):
    """Starts and kills a gateway in front of the nodes in one directory.

    Attributes:
        options: The options of `raftkv gateway`.
        login: The only `RAFTKV_*` variables that it gets.
    """

    def __init__(self, name: str, directory: Path, options: Sequence[str] = ()) -> None:
        super().__init__(name, directory, Path(os.devnull))
        self.options = tuple(options)
        self.login: dict[str, str] = {}

    def _arguments(self, _overrides: Sequence[str], /) -> list[str]:
        return ["gateway", "--profile", "none", *self.options]

    def _environment(self) -> dict[str, str]:
        inherited = super()._environment().items()
        dropped = ("RAFTKV_", "NOTIFY_SOCKET")
        return {name: text for name, text in inherited if not name.startswith(dropped)} | self.login

    def bound_address(self) -> str:
        """Return the `host:port` on which it listens; empty until it does."""
        found = _LISTENING.search(self._output())
        return found[1] if found else ""

    def unready_reason(self) -> str:
        """Return why a resuming gateway cannot resume connections yet; empty if it can."""
        # Another command may have restarted it, with the same log.
        states: list[str] = _STATE.findall(_LISTENING.split(self._output())[-1])
        return states[-1] if states else "it is starting"

    def _output(self) -> str:
        try:
            return self.log.read_bytes()[self.log_start :].decode(errors="replace")
        except OSError:
            return ""
