"""Writers that send their writes as Lua scripts and functions.

They check the same properties as `tests.support.cluster.writers`. Each script also copies its write
to database 3, so a partly applied script leaves two different values.
"""

from __future__ import annotations

import random

from tests.support.cluster.wire import Wire, call
from tests.support.cluster.writers import BrokenPromiseError, Load, Writer

COPY_DATABASE = 3
SET = f"""
redis.call('SET', KEYS[1], ARGV[1])
redis.call('SELECT', {COPY_DATABASE})
return redis.call('SET', KEYS[1], ARGV[1])"""
LIBRARY = f"""#!lua name=writers
redis.register_function('increment', function(keys)
  local count = redis.call('INCR', keys[1])
  redis.call('SELECT', {COPY_DATABASE})
  redis.call('INCR', keys[1])
  return count
end)"""


class ScriptWriter(Writer):
    """Sends SET as a script and INCR as a function."""

    def _exchange(self, commands):
        wrappers = {"SET": ("EVAL", SET, 1), "INCR": ("FCALL", "increment", 1)}
        return super()._exchange(
            [(*wrappers.get(name, (name,)), *rest) for name, *rest in commands]
        )

    def check_node(self, address: str) -> None:
        super().check_node(address)
        with Wire(address) as wire:
            assert wire.call("RAFT", "READS", "stale") == b"OK"
            for key in self.histories:
                requests = [("SELECT", 0), ("GET", key), ("SELECT", COPY_DATABASE), ("GET", key)]
                _, value, _, copy = wire.pipeline(requests)
                if value != copy:
                    raise BrokenPromiseError(f"{key} on {address} is {value!r}, its copy {copy!r}")


def add_script_writers(load: Load, addresses: list[str], leader: str, dice: random.Random) -> None:
    """Load the library, and add two writers to a load that has not started."""
    reply = call(leader, "FUNCTION", "LOAD", LIBRARY)
    assert reply == b"writers", reply
    load.writers += [
        ScriptWriter(f"lua{number}", addresses, random.Random(dice.getrandbits(64)), think_s=0.05)
        for number in range(2)
    ]
