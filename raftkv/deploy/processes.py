"""Helpers for local node processes: pid files and the environment.

A node may outlive the command that started it. Its pid alone does not identify it, because pids are
reused after a crash or reboot, and `raftkv down` must never signal an unrelated process. A pid file
therefore also records an identity: the boot id and process start time on Linux, or the start time
from `ps` elsewhere.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

import raftkv

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
# Field positions in /proc/<pid>/stat, counted after the parenthesized command name.
_STATE_FIELD = 0
_START_FIELD = 19


@dataclass(frozen=True, slots=True)
class ProcessRecord:
    """The pid of a started process, and an identity that guards against pid reuse."""

    pid: int
    identity: str

    def is_alive(self) -> bool:
        """Whether the recorded process, and not another with its pid, is still running."""
        return bool(self.identity) and identity_of(self.pid) == self.identity

    def send(self, signal_number: int) -> bool:
        """Send a signal to the recorded process; return False if it has exited."""
        if not self.is_alive():
            return False
        with contextlib.suppress(ProcessLookupError):
            os.kill(self.pid, signal_number)
            return True
        return False

    def terminate(self) -> bool:
        return self.send(signal.SIGTERM)

    def kill(self) -> bool:
        return self.send(signal.SIGKILL)


def identity_of(pid: int) -> str:
    """Return a string that tells apart processes with the same pid; empty if it has exited."""
    if _BOOT_ID.exists():
        return _identity_from_proc(pid)
    listed = subprocess.run(
        ["ps", "-o", "stat=,lstart=", "-p", str(pid)], capture_output=True, text=True, check=False
    )
    fields = listed.stdout.split()
    return "" if not fields or fields[0].startswith("Z") else " ".join(fields[1:])


def _identity_from_proc(pid: int) -> str:
    try:
        text = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8", errors="replace")
        boot = _BOOT_ID.read_text(encoding="ascii").strip()
    except OSError:
        return ""
    # The command name may itself contain spaces and parentheses.
    fields = text.rpartition(")")[2].split()
    if fields[_STATE_FIELD] in ("Z", "X"):
        return ""
    return f"{boot} {fields[_START_FIELD]}"


def save_record(path: Path, record: ProcessRecord) -> None:
    """Write a pid file atomically."""
    temporary = path.with_name(path.name + ".new")
    temporary.write_text(
        json.dumps({"pid": record.pid, "identity": record.identity}) + "\n", encoding="utf-8"
    )
    temporary.replace(path)


def load_record(path: Path) -> ProcessRecord | None:
    """Read a pid file; return None if it is missing or malformed."""
    try:
        stored = json.loads(path.read_text(encoding="utf-8"))
        return ProcessRecord(int(stored["pid"]), str(stored["identity"]))
    except OSError, ValueError, KeyError, TypeError:
        return None


def node_environment(environment: Mapping[str, str]) -> dict[str, str]:
    """Return an environment in which a node's process can import this package."""
    result = dict(environment)
    package_root = Path(raftkv.__file__).resolve().parent.parent
    if package_root.name not in ("site-packages", "dist-packages"):
        # In a source checkout, a process in another directory would not find the package.
        paths = [str(package_root), result.get("PYTHONPATH", "")]
        result["PYTHONPATH"] = os.pathsep.join(path for path in paths if path)
    return result
