"""Runs `raftkv` with commands that take as long as their key specifies.

    python -m tests.support.cluster.node_with_long_commands start ...

STRLEN (a read) and GETDEL (a write) of the key `spin:MS` first spin for MS milliseconds. The
environment variable `BUSY_BOUND_MS` overrides both limits on announcing a stall.
With the key `while:PATH`, they spin for as long as that file exists.

BITCOUNT (a read) and SETRANGE (a write) of a key in `RUNAWAYS` never return. Nor does GETDEL of the
key `hang`, which holds the GIL.
"""

from __future__ import annotations

import contextlib
import itertools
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
        while command[1].startswith(b"while:") and os.path.exists(command[1][6:]):
            sum(range(10_000))
        if command[1] == b"hang":
            sum(range(1 << 62))
        return handler(keyspace, command)

    return run


def loop() -> None:
    while True:
        with contextlib.suppress(Exception):
            sum(range(100))


RUNAWAYS = {
    b"loop": loop,
    b"small objects": lambda: [[number] for number in itertools.count()],
    b"large objects": lambda: [b"%d" % number * 5_000_000 for number in itertools.count()],
    b"one object": lambda: bytearray(1 << 50),
}


def runaway(handler):
    def run(keyspace: Keyspace, command: Command) -> object:
        result = handler(keyspace, command)
        return RUNAWAYS[command[1]]() if command[1] in RUNAWAYS else result

    return run


if __name__ == "__main__":
    for opcode in (int(Opcode.STRLEN), int(Opcode.GETDEL)):
        store._HANDLERS[opcode] = slowed(store._HANDLERS[opcode])
    for opcode in (int(Opcode.BITCOUNT), int(Opcode.SETRANGE)):
        store._HANDLERS[opcode] = runaway(store._HANDLERS[opcode])
    if "BUSY_BOUND_MS" in os.environ:
        stalls.APPLY_MS_MAX = stalls.OTHER_MS_MAX = int(os.environ["BUSY_BOUND_MS"])
        stalls.TIMEOUT_FACTOR = 0
    main()
