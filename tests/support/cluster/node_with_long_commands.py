"""Runs `raftkv` with commands that take as long as their key specifies.

    python -m tests.support.cluster.node_with_long_commands start ...

STRLEN (a read) and GETDEL (a write) of the key `spin:MS` first spin for MS milliseconds. The
environment variable `BUSY_BOUND_MS` overrides both limits on announcing a stall.
"""

from __future__ import annotations

import os
import time

from raftkv.cli.main import main
from raftkv.kv import store
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.state.keyspace import Keyspace
from raftkv.replica.runtime import stalls

PREFIX = b"spin:"


def slowed(handler):
    def run(keyspace: Keyspace, command: Command) -> object:
        if command[1].startswith(PREFIX):
            end_s = time.monotonic() + int(command[1].removeprefix(PREFIX)) / 1000
            while time.monotonic() < end_s:
                sum(range(1000))
        return handler(keyspace, command)

    return run


if __name__ == "__main__":
    for opcode in (int(Opcode.STRLEN), int(Opcode.GETDEL)):
        store._HANDLERS[opcode] = slowed(store._HANDLERS[opcode])
    if "BUSY_BOUND_MS" in os.environ:
        stalls.APPLY_MS_MAX = stalls.OTHER_MS_MAX = int(os.environ["BUSY_BOUND_MS"])
        os.environ["RAFTKV_TIMING_SCRIPT_TIMEOUT_MS"] = "100"
    main()
