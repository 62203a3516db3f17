"""The file that marks a local cluster's directory until `raftkv restore` has completed it.

Without it, `raftkv up` would fill in the missing parts, and start a cluster without the data.
"""

from __future__ import annotations

from pathlib import Path

from raftkv.storage.replacement import RESTORE_MARKER


def unfinished_restore(directory: Path) -> str:
    """Return an error message if a directory has the marker, else an empty string."""
    if not (directory / RESTORE_MARKER).exists():
        return ""
    return (
        f"{directory} holds a restore that is still running or was interrupted. If it was "
        "interrupted, remove the directory and restore again"
    )
