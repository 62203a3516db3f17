"""Runs `raftkv` with one defect that makes its state diverge.

    DEFECT=NAME python -m tests.support.cluster.node_with_defect start ...

* `set-order`: APPEND also stores the members of a set in iteration order, which depends on
  PYTHONHASHSEED.
* `local-clock`: APPEND also stores the local time.
* `swallowed-exception`: APPEND fails but reports success.
* `flip`: SIGUSR1 flips one bit of the value of `key` in memory.
* `none`: no defect.
"""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections.abc import Callable

from raftkv.cli.main import main
from raftkv.kv import store
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.commands import strings
from raftkv.kv.state.buckets import bucket_of
from raftkv.kv.state.keyspace import Keyspace

KEY = b"key"
MEMBERS = 50


def set_order(keyspace: Keyspace, command: Command) -> object:
    members = {b"member %d" % number for number in range(MEMBERS)}
    return strings.append(keyspace, (*command[:2], b"".join(members) + command[2], command[3]))


def local_clock(keyspace: Keyspace, command: Command) -> object:
    now = b"%d" % time.monotonic_ns()
    return strings.append(keyspace, (*command[:2], now + command[2], command[3]))


def swallowed_exception(keyspace: Keyspace, command: Command) -> object:
    with contextlib.suppress(ZeroDivisionError):
        keyspace.revision += 1
        raise ZeroDivisionError
    return len(command[2])


keyspaces: list[Keyspace] = []


def append_and_remember(keyspace: Keyspace, command: Command) -> object:
    keyspaces[:] = [keyspace]
    return strings.append(keyspace, command)


def flip(*_: object) -> None:
    for keyspace in keyspaces:
        bucket = keyspace.buckets[bucket_of(KEY)]
        if KEY in bucket:
            value, deadline_ms, created, modified, version = bucket[KEY]
            value = bytes((value[0] ^ 1,)) + value[1:]
            bucket[KEY] = (value, deadline_ms, created, modified, version)


HANDLERS: dict[str, Callable[[Keyspace, Command], object]] = {
    "set-order": set_order,
    "local-clock": local_clock,
    "swallowed-exception": swallowed_exception,
    "flip": append_and_remember,
}

if __name__ == "__main__":
    defect = os.environ.pop("DEFECT")
    if defect == "flip":
        signal.signal(signal.SIGUSR1, flip)
    if defect != "none":
        store._HANDLERS[int(Opcode.APPEND)] = HANDLERS[defect]
    main()
