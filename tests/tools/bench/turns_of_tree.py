"""One side of `turns --against`: runs a round of batches per line of standard input.

It runs by path, with PYTHONPATH set to the tree to measure, and imports that tree's `turns`. So it
may use only what every released version of that module has.
"""

from __future__ import annotations

import select
import sys
import tempfile
from pathlib import Path

try:
    from tests.tools.bench.turns import Group, load
except ModuleNotFoundError:  # release 0.2.0 and older
    from tests.bench.turns import Group, load

# Between rounds the replicas need a turn this often, or they would elect another leader.
IDLE_S = 0.02


def main(commands: int) -> None:
    with tempfile.TemporaryDirectory() as name:
        group = Group(Path(name))
        load(group, group.leader(), commands, reads=False)
        print("ready", flush=True)
        while True:
            while not select.select([sys.stdin], [], [], IDLE_S)[0]:
                for replica in group.replicas.values():
                    replica.turn()
            if not sys.stdin.readline():
                return
            print(load(group, group.leader(), commands, reads=False), flush=True)


if __name__ == "__main__":
    main(int(sys.argv[1]))
