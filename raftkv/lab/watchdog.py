"""A process that cleans up a temporary cluster as soon as its owner dies, even by SIGKILL.

    python -m raftkv.lab.watchdog DIRECTORY PARENT_PID

The nodes cannot do this themselves, because a frozen one runs no code. The watchdog polls its
parent's id: a pipe would stay open in the owner's forked children. An owner that cleans up by
itself kills the watchdog.
"""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path

_POLL_S = 0.1


def main() -> None:
    """Wait for the parent process to exit, then kill its nodes and delete their directory."""
    directory, parent = Path(sys.argv[1]), int(sys.argv[2])
    while os.getppid() == parent:
        time.sleep(_POLL_S)
    # Imported late, so as not to compete with the nodes while they start.
    from raftkv.lab.cluster import remove_if_abandoned

    remove_if_abandoned(directory)


if __name__ == "__main__":
    main()
