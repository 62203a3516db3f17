"""Runs `raftkv` with lowered resource limits, or as another user.

[DESCRIPTORS=N] [DATA_BYTES=N] [ADDRESS_BYTES=N] [CGROUP_BYTES=N] [USER_ID=N]
    python -m tests.support.cluster.node_with_limits start ...
"""

from __future__ import annotations

import ctypes
import os
import resource
import signal

from raftkv.cli.main import main
from raftkv.server.diagnostics import memory_limit

_PR_SET_KEEPCAPS = 8
_CAPABILITIES_VERSION = 0x20080522
# Read and write all files: CAP_DAC_OVERRIDE, CAP_DAC_READ_SEARCH, CAP_FOWNER.
_FILES = 0b1110


def become(user_id: int) -> None:
    """Switch to another user, because the thread limit does not apply to root."""
    libc = ctypes.CDLL(None, use_errno=True)
    libc.prctl(_PR_SET_KEEPCAPS, 1, 0, 0, 0)
    os.setresuid(user_id, user_id, user_id)
    header = (ctypes.c_uint32 * 2)(_CAPABILITIES_VERSION, 0)
    sets = (ctypes.c_uint32 * 6)(_FILES, _FILES, 0, 0, 0, 0)
    if libc.capset(header, sets):
        raise OSError(ctypes.get_errno(), "capset")


def take_threads(number: int, _frame: object) -> None:
    """Make thread creation fail from SIGUSR1 until SIGUSR2."""
    _, hard = resource.getrlimit(resource.RLIMIT_NPROC)
    resource.setrlimit(resource.RLIMIT_NPROC, (0 if number == signal.SIGUSR1 else hard, hard))


if __name__ == "__main__":
    if "DESCRIPTORS" in os.environ:
        # Like `ulimit -Sn 128`: the node may raise the limit up to N.
        resource.setrlimit(resource.RLIMIT_NOFILE, (128, int(os.environ["DESCRIPTORS"])))
    if "DATA_BYTES" in os.environ:
        size = int(os.environ["DATA_BYTES"])
        resource.setrlimit(resource.RLIMIT_DATA, (size, size))
    if "ADDRESS_BYTES" in os.environ:
        # Like `ulimit -v`.
        size = int(os.environ["ADDRESS_BYTES"])
        resource.setrlimit(resource.RLIMIT_AS, (size, size))
    if "CGROUP_BYTES" in os.environ:
        # The node believes in this limit on resident memory, but nothing enforces it.
        memory_limit._hidden_limit = lambda _files: int(os.environ["CGROUP_BYTES"])
    if "USER_ID" in os.environ:
        become(int(os.environ["USER_ID"]))
        signal.signal(signal.SIGUSR1, take_threads)
        signal.signal(signal.SIGUSR2, take_threads)
    main()
