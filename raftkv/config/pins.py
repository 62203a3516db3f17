"""Writes a cluster id into a config file or a profile.

Invariants: only the pin changes, which parsing the new text proves. Comments, encoding, line ends,
owner and mode stay, and a crash leaves the old file or the new. The unit `raftkv-pin` may run while
an operator edits the file, so a write starts over if the file has changed before the rename.
"""

from __future__ import annotations

import contextlib
import os
import re
import stat
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from raftkv.config.toml_text import parse_toml
from raftkv.errors import ConfigError
from raftkv.system.file_writing import FileChangedError, replace_file
from raftkv.system.text_files import LINE_END, checked_text, encoding_of
from raftkv.types.cluster_ids import parse_cluster_id

_ATTEMPTS = 5
_PIN = re.compile(rb"(?:^|[\r\n])[^#\r\n]*cluster_id\W+([0-9a-fA-F]{32})\b")
# The comments and blank lines before a table's header.
_BEFORE_TABLE = re.compile(r"^((?:[ \t]*(?:#.*|\r)?\n)*)(?=[ \t]*\[)", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class PinFile:
    """A config file or a profile. `mark` is its byte order mark, if it has one."""

    path: str | Path
    text: str
    document: dict[str, Any]
    encoding: str = "utf-8"
    mark: bytes = b""

    @property
    def data(self) -> bytes:
        return self.mark + self.text.encode(self.encoding)

    @property
    def is_profile(self) -> bool:
        return "nodes" in self.document

    @property
    def pin(self) -> str:
        """The cluster id in the file; empty if there is none."""
        table = self.document if self.is_profile else self.document.get("node", {})
        return str(table.get("cluster_id", ""))


def read_pin_file(path: str | Path) -> PinFile:
    """Read a config file or a profile, without checking its settings.

    Raises:
        ConfigError: It cannot be read, or is neither.
    """
    try:
        if not stat.S_ISREG(os.stat(path).st_mode):
            raise OSError("not a regular file")
        data = Path(path).read_bytes()
        text = checked_text(data)
        document = parse_toml(text)
    except OSError as error:
        raise ConfigError([f"{path}: cannot be read: {error.strerror or error}"]) from None
    except ValueError as error:
        raise ConfigError([f"{path}: {error}"]) from None
    is_config = bool(document.keys() & {"node", "listen", "members"})
    if is_config == ("nodes" in document) or not isinstance(document.get("node", {}), dict):
        raise ConfigError([f"{path}: is neither a node's config file nor a profile"])
    return PinFile(path, text, document, *encoding_of(data))


def write_pin(path: str | Path, cluster_id: str) -> None:
    """Pin a config file or a profile, replacing any other pin.

    Raises:
        ConfigError: The file cannot be read or written; it is unchanged.
    """
    write_settings(path, {"cluster_id": parse_cluster_id(cluster_id)})


def write_settings(path: str | Path, settings: Mapping[str, str]) -> None:
    """Set keys of a profile, or of a config's [node], in one step. Raises like `write_pin`."""
    for _ in range(_ATTEMPTS):
        file = before = read_pin_file(path)
        for key, value in settings.items():
            file = with_setting(file, key, value)
        try:
            if file.document != before.document:
                mode = stat.S_IMODE(os.stat(path).st_mode)
                replace_file(path, file.data, mode=mode, expected=before.data)
        except FileChangedError:
            continue
        except OSError as error:
            raise ConfigError([f"{path}: cannot be written: {error.strerror or error}"]) from None
        return
    raise ConfigError([f"{path}: cannot be written: another program keeps changing it"])


def first_pin(paths: Iterable[Path]) -> str:
    """Return the first pin in these files, even if they are invalid; empty if there is none."""
    return next(filter(None, map(_pin_in, paths)), "")


def _pin_in(path: Path) -> str:
    with contextlib.suppress(ConfigError):
        return read_pin_file(path).pin
    with contextlib.suppress(OSError):
        # Without its zero bytes, the line is the same in every encoding.
        if path.is_file() and (found := _PIN.search(path.read_bytes().replace(b"\0", b""))):
            return found[1].decode()
    return ""


def keeping_pin(path: Path, data: bytes, default: str) -> bytes:
    """Return new UTF-8 content for a config or a profile, with the pin that the file has now.

    A pin in the new content prevails, and `default` is for a file that has none. A config that
    stays in its cluster also keeps its address token.
    """
    text = data.decode()
    new = PinFile(path, text, parse_toml(text))
    if not new.pin and (pin := first_pin([path]) or default):
        new = with_setting(new, "cluster_id", pin)
    with contextlib.suppress(ConfigError):
        old = read_pin_file(path)
        token = old.document.get("node", {}).get("address_token")
        if token and old.pin == new.pin and "address_token" not in new.document.get("node", {}):
            new = with_setting(new, "address_token", str(token))
    return new.data


def with_setting(file: PinFile, key: str, value: str | bool, *, table: str = "node") -> PinFile:
    """Return a profile with this key set, or a config with it set in `table`."""
    pin, document = {key: value}, file.document
    wanted = document | (pin if file.is_profile else {table: document.get(table, {}) | pin})
    if wanted == document:
        return file
    with contextlib.suppress(ValueError):
        text = _edited(file.text, "" if file.is_profile else table, key, value)
        if parse_toml(text) == wanted:
            return replace(file, text=text, document=wanted)
    raise ConfigError([f"{file.path}: cannot be edited; set {key} to {value!r} by hand"])


def _edited(text: str, table: str, key: str, value: str | bool) -> str:
    """Set a key in a table, or at the top level if `table` is empty.

    tomlkit gets only that table's part of the text. Given all of it, it would move [[members]]
    tables that stand apart, and put a new key below the comment of the next table.
    """
    import tomlkit  # imported lazily: a node only reads its pin

    ends = set(LINE_END.findall(text))
    end = ends.pop() if len(ends) == 1 else "\n"
    parts = _BEFORE_TABLE.split(re.sub(r"\r(?!\n)", "\n", text.replace(end, "\n")))
    at = next((at for at, part in enumerate(parts) if table in parse_toml(part)), -1)
    document = tomlkit.parse(parts[at])
    (document.setdefault(table, tomlkit.table()) if table else document)[key] = value
    parts[at] = document.as_string()
    return "".join(parts).replace("\n", end)
