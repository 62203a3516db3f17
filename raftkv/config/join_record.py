"""The join record: a file beside a node's config, which outlives the node's data directory.

Only its existence counts: a node that has one founds no cluster. The id in it serves messages, so
damage loses no protection, and a restore or a recovery need not change it.

The voter record lies beside it, and exposes a directory from before the voters changed (ADR 103).
It is a file of its own, because pinned nodes need it too, and it must not forbid founding.

Invariants: a crash leaves the old file or the new, and git never sees one.

Layout: docs/internals/formats/files.md. Rationale: docs/adr/0104-join-record.md.
"""

from __future__ import annotations

import contextlib
import json
import os
import shlex
from pathlib import Path
from typing import Final

import msgspec

from raftkv.config.pins import first_pin
from raftkv.config.toml_text import parse_toml
from raftkv.system.file_writing import replace_file, sync_directory
from raftkv.system.text_files import checked_text
from raftkv.types.cluster_ids import parse_cluster_id

_DIRECTORY: Final = "raftkv-joined"
_COMMENT: Final = "# Written by raftkv. While this file exists, the node founds no new cluster.\n"
_VOTERS_COMMENT: Final = "# Written by raftkv. It tells the node if its directory is an old copy.\n"
_MOUNTS: Final = Path("/proc/self/mounts")


class VoterRecord(msgspec.Struct, frozen=True):
    """The voters of a cluster as of a committed entry that this node has synced."""

    cluster_id: str
    voters: tuple[str, ...]
    term: int
    index: int


def record_path(config: str | Path) -> Path:
    """Return the path of a config file's join record."""
    real = Path(os.path.realpath(config))
    return real.parent / _DIRECTORY / f"{real.name}.id"


def read_record(path: Path) -> str:
    """Return the cluster id in a join record.

    Raises:
        ValueError: It has none. The message is worded to follow the file's name.
    """
    document = _read(path)
    try:
        return parse_cluster_id(document.get("cluster_id"))
    except ValueError:
        raise ValueError("has no cluster_id of 32 hex digits") from None


def _read(path: Path) -> dict[str, object]:
    try:
        if not path.is_file():
            raise OSError("not a regular file")
        return parse_toml(checked_text(path.read_bytes()))
    except OSError as error:
        raise ValueError(f"cannot be read: {error.strerror or error}") from None


class JoinRecordFile:
    """The join record and the voter record of one node.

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
        return self._write(self._path, f'{_COMMENT}cluster_id = "{cluster_id}"\n')

    def voters(self) -> VoterRecord | None:
        """Return the voter record; None if it is missing or damaged."""
        if self._path is not None:
            with contextlib.suppress(ValueError, msgspec.ValidationError):
                return msgspec.convert(_read(self._path.with_suffix(".voters")), VoterRecord)
        return None

    def keep_voters(self, record: VoterRecord) -> None:
        """Replace the voter record, if there is a place for it."""
        if self._path is not None:
            fields = msgspec.structs.asdict(record).items()
            lines = "".join(f"{name} = {json.dumps(value)}\n" for name, value in fields)
            self._write(self._path.with_suffix(".voters"), _VOTERS_COMMENT + lines)

    def _write(self, path: Path, text: str) -> str:
        """Replace a record, or return why there is none."""
        assert self._config is not None
        directory = path.parent
        if directory.is_relative_to(self._data_dir):
            return "its config file is in its data directory"
        if _is_mounted(self._config):
            # The directory around it belongs to a container, and ends with that.
            return "its config file is mounted by itself"
        try:
            directory.mkdir(exist_ok=True)
            sync_directory(directory.parent)
            replace_file(directory / ".gitignore", b"*\n", mode=0o644)
            replace_file(path, text.encode(), mode=0o644)
        except OSError as error:
            if not os.path.lexists(path):
                return f"it cannot write {path}: {error.strerror or error}"
        return ""


def _is_mounted(path: Path) -> bool:
    field = os.fsencode(os.path.realpath(path)).replace(b" ", rb"\040")
    return _MOUNTS.exists() and b" %s " % field in _MOUNTS.read_bytes()
