"""Writes a cluster id into a config file or a profile.

Invariants: only the pin changes, which parsing the new text proves. Comments, encoding, line ends,
owner and mode stay, and a crash leaves the old file or the new.
"""

from __future__ import annotations

import codecs
import contextlib
import json
import os
import re
import stat
import tomllib
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from raftkv.errors import ConfigError
from raftkv.system.file_writing import replace_file
from raftkv.types.cluster_ids import parse_cluster_id

_WIDE = {codecs.BOM_UTF16_LE: "utf-16-le", codecs.BOM_UTF16_BE: "utf-16-be"}
_LINE_END = re.compile(r"\r\n|\r|\n")
_VALUE = r"""["']?[ \t]*=[ \t]*(["']+[^"'\r\n]*["']+|\w+)"""
_PIN = re.compile(rb"^[^#\r\n]*cluster_id\W+([0-9a-fA-F]{32})\b", re.MULTILINE)
_BOM = "\ufeff"


@dataclass(frozen=True, slots=True)
class PinFile:
    """A config file or a profile. `text` includes the byte order mark, if there is one."""

    path: str | Path
    text: str
    encoding: str
    document: dict[str, Any]

    @property
    def data(self) -> bytes:
        return self.text.encode(self.encoding)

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
        encoding = _WIDE.get(data[:2], "utf-8")
        text = data.decode(encoding)
        document = _parse(text)
    except OSError as error:
        raise ConfigError([f"{path}: cannot be read: {error.strerror or error}"]) from None
    except UnicodeDecodeError:
        raise ConfigError([f"{path}: is not UTF-8; save the file as UTF-8"]) from None
    except (tomllib.TOMLDecodeError, RecursionError) as error:
        raise ConfigError([f"{path}: is not valid TOML: {error}"]) from None
    is_config = bool(document.keys() & {"node", "listen", "members"})
    if is_config == ("nodes" in document) or not isinstance(document.get("node", {}), dict):
        raise ConfigError([f"{path}: is neither a node's config file nor a profile"])
    return PinFile(path, text, encoding, document)


def write_pin(path: str | Path, cluster_id: str) -> None:
    """Pin a config file or a profile, replacing any other pin.

    Raises:
        ConfigError: The file cannot be read or written; it is unchanged.
    """
    write_settings(path, {"cluster_id": parse_cluster_id(cluster_id)})


def write_settings(path: str | Path, settings: Mapping[str, str]) -> None:
    """Set keys of a profile, or of a config's [node], in one step. Raises like `write_pin`."""
    file = before = read_pin_file(path)
    for key, value in settings.items():
        file = with_setting(file, key, value)
    if file.document == before.document:
        return
    try:
        replace_file(path, file.data, mode=stat.S_IMODE(os.stat(path).st_mode))
    except OSError as error:
        raise ConfigError([f"{path}: cannot be written: {error.strerror or error}"]) from None


def first_pin(paths: Iterable[Path]) -> str:
    """Return the first pin in these files, even if they are invalid; empty if there is none."""
    return next(filter(None, map(_pin_in, paths)), "")


def _pin_in(path: Path) -> str:
    with contextlib.suppress(ConfigError):
        return read_pin_file(path).pin
    with contextlib.suppress(OSError):
        # Without the zeros, UTF-16 matches too.
        if path.is_file() and (found := _PIN.search(path.read_bytes().replace(b"\0", b""))):
            return found[1].decode()
    return ""


def keeping_pin(path: Path, data: bytes, default: str) -> bytes:
    """Return new UTF-8 content for a config or a profile, with the pin that the file has now.

    A pin in the new content prevails, and `default` is for a file that has none. A config that
    stays in its cluster also keeps its address token.
    """
    text = data.decode()
    new = PinFile(path, text, "utf-8", _parse(text))
    if not new.pin and (pin := first_pin([path]) or default):
        new = with_setting(new, "cluster_id", pin)
    with contextlib.suppress(ConfigError):
        old = read_pin_file(path)
        token = old.document.get("node", {}).get("address_token")
        if token and old.pin == new.pin and "address_token" not in new.document.get("node", {}):
            new = with_setting(new, "address_token", str(token))
    return new.data


def _parse(text: str) -> dict[str, Any]:
    return tomllib.loads(_LINE_END.sub("\n", text.removeprefix(_BOM)))


def with_setting(file: PinFile, key: str, value: str | bool, *, table: str = "node") -> PinFile:
    """Return a profile with this key set, or a config with it set in `table`."""
    pin, document = {key: value}, file.document
    wanted = document | (pin if file.is_profile else {table: document.get(table, {}) | pin})
    for text in (file.text, *_edits(file, table, key, json.dumps(value))):
        with contextlib.suppress(tomllib.TOMLDecodeError):
            if _parse(text) == wanted:
                return replace(file, text=text, document=wanted)
    raise ConfigError([f"{file.path}: cannot be edited; set {key} = {json.dumps(value)} by hand"])


def _edits(file: PinFile, table: str, key: str, value: str) -> Iterator[str]:
    """Yield the text with the setting in each place where TOML might want it."""
    text, entry = file.text, f"{key} = {value}"
    end = found[0] if (found := _LINE_END.search(text)) else "\n"
    for found in re.finditer(key + _VALUE, text):
        yield text[: found.start(1)] + value + text[found.end(1) :]
    for found in re.finditer(rf"""\[[ \t"']*{table}[ \t"']*\][^\r\n]*""", text):
        yield text[: found.end()] + end + entry + text[found.end() :]
    for found in re.finditer(r"\{", text):
        yield f"{text[: found.end()]} {entry},{text[found.end() :]}"
    whole = text if text.endswith(("\r", "\n")) else text + end
    yield whole + ("" if file.is_profile else f"{end}[{table}]{end}") + entry + end
    start = int(text.startswith(_BOM))
    yield f"{text[:start]}{table}.{entry}{end}{text[start:]}"
