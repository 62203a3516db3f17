"""The join record: a file beside a node's config, which outlives the node's data directory.

Only its existence counts: a node that has one founds no cluster. The id in it serves messages, so
damage loses no protection, and a restore or a recovery need not change it.

Invariants: a crash leaves the old file or the new, and git never sees one.

Layout: docs/internals/formats/files.md. Rationale: docs/adr/0104-join-record.md.
"""

from __future__ import annotations

import contextlib
import os
import shlex
from pathlib import Path
from typing import Final

from raftkv.config.pins import first_pin
from raftkv.config.toml_text import parse_toml
from raftkv.system.file_writing import replace_file, sync_directory
from raftkv.system.text_files import checked_text
from raftkv.types.cluster_ids import parse_cluster_id

_DIRECTORY: Final = "raftkv-joined"
_COMMENT: Final = "# Written by raftkv. While this file exists, the node founds no new cluster.\n"
_MOUNTS: Final = Path("/proc/self/mounts")


def record_path(config: str | Path) -> Path:
    """Return the path of a config file's join record."""
    real = Path(os.path.realpath(config))
    return real.parent / _DIRECTORY / f"{real.name}.id"


def read_record(path: Path) -> str:
    """Return the cluster id in a join record.

    Raises:
        ValueError: It has none. The message is worded to follow the file's name.
    """
    try:
        if not path.is_file():
            raise OSError("not a regular file")
        document = parse_toml(checked_text(path.read_bytes()))
    except OSError as error:
        raise ValueError(f"cannot be read: {error.strerror or error}") from None
    try:
        return parse_cluster_id(document.get("cluster_id"))
    except ValueError:
        raise ValueError("has no cluster_id of 32 hex digits") from None


class JoinRecordFile:
    """The join record of one node.

    Args:
        data_dir: The node's data directory.
        config: Its config file, or a name in place of one; None if variables are all that it has.
    """

    def __init__(self, data_dir: str, config: str | Path | None) -> None:
        self._data_dir = os.path.realpath(data_dir)
        self._config = None if config is None else Path(config)
        self._path = None if config is None else record_path(config)

    def exists(self) -> bool:
        return self._path is not None and os.path.lexists(self._path)

    def why_wait(self) -> str:
        """Tell the operator of a node with a record and no data how to go on."""
        assert self._path is not None
        try:
            cluster = f"cluster {read_record(self._path)}"
        except ValueError as error:
            cluster = f"a cluster whose id is unknown ({self._path} {error})"
        return (
            f"waiting to join {cluster}: this node has been its member, and has no data now. Start "
            "the members that have the data, or restore a backup. To begin an empty cluster "
            f"instead, run `rm {shlex.quote(str(self._path))}` and restart the node"
        )

    def keep(self, cluster_id: str) -> str:
        """Record the cluster, unless the config file has its pin by now; or return the obstacle."""
        if self._config is None or self._path is None:
            return "it has no config file"
        if first_pin([self._config]) == cluster_id:
            return ""
        with contextlib.suppress(ValueError):
            if read_record(self._path) == cluster_id:
                return ""
        directory = self._path.parent
        if directory.is_relative_to(self._data_dir):
            return "its config file is in its data directory"
        if _is_mounted(self._config):
            # The directory around it belongs to a container, and ends with that.
            return "its config file is mounted by itself"
        try:
            directory.mkdir(exist_ok=True)
            sync_directory(directory.parent)
            replace_file(directory / ".gitignore", b"*\n", mode=0o644)
            text = f'{_COMMENT}cluster_id = "{cluster_id}"\n'
            replace_file(self._path, text.encode(), mode=0o644)
        except OSError as error:
            if not self.exists():
                return f"it cannot write {self._path}: {error.strerror or error}"
        return ""


def _is_mounted(path: Path) -> bool:
    field = os.fsencode(os.path.realpath(path)).replace(b" ", rb"\040")
    return _MOUNTS.exists() and b" %s " % field in _MOUNTS.read_bytes()
