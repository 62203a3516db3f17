"""The profile: a TOML file with the nodes, TLS files and login of one cluster.

A profile is used as a whole or not at all. Its login goes only to its own nodes, unless both
`--profile` and other nodes are on the command line. A profile in a default place yields to the
cluster of `raftkv up`, so that trying things out there does not reach a cluster in production.
If that profile is pinned, the user has to choose.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from raftkv.client.protocol import credentials_in, parse_addresses, parse_parameters, uses_tls_urls
from raftkv.errors import ConfigError
from raftkv.types.cluster_ids import parse_cluster_id

VARIABLE: Final = "RAFTKV_PROFILE"
# The value of --profile or of the variable that turns profiles off.
NONE: Final = "none"
SYSTEM_PATH = Path("/etc/raftkv/profile.toml")

_BYTES_MAX: Final = 64 * 1024
_PATH_KEYS: Final = ("cacert", "cert", "key", "password_file")
_KEYS: Final = ("nodes", "tls", "user", *_PATH_KEYS, "cluster_id")
_NO_PASSWORDS: Final = "a profile holds no password; put it in a file, and set password_file"


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """The content of a profile. `nodes` is comma-separated, and file names are absolute."""

    path: str = ""
    nodes: str = ""
    tls: bool = False
    cacert: str | None = None
    cert: str | None = None
    key: str | None = None
    user: str | None = None
    password_file: str | None = None
    cluster_id: str | None = None

    def foreign(self, addresses: Sequence[str]) -> list[str]:
        """Return those of `addresses` that are not this profile's nodes."""
        own = parse_addresses(self.nodes.lower())
        return [address for address in addresses if address.lower() not in own]


def default_path() -> Path | None:
    """Return the user's profile, or else the system's; None if this user can read neither."""
    places = (_user_directory("XDG_CONFIG_HOME", ".config") / "profile.toml", SYSTEM_PATH)
    return next((path for path in places if os.access(path, os.R_OK)), None)


def _user_directory(variable: str, fallback: str) -> Path:
    named = os.environ.get(variable, "")
    base = named if os.path.isabs(named) else os.path.expanduser(f"~/{fallback}")
    # Without a home directory, the name must not be taken as relative to the working directory.
    return Path(os.sep, base, "raftkv")


def read_profile(path: str | Path) -> Profile:
    """Read and check a profile.

    Raises:
        ConfigError: Lists every problem, each with the file's name.
    """
    try:
        document = _read_document(path)
    except OSError as error:
        raise ConfigError([f"{path}: cannot be read: {error.strerror or error}"]) from None
    except ValueError as error:
        raise ConfigError([f"{path}: {error}"]) from None
    problems = [problem for key, value in document.items() if (problem := _problem(key, value))]
    if "nodes" not in document:
        problems.append('nodes is required, for example nodes = ["HOST:7001"]')
    if "key" in document and "cert" not in document:
        problems.append("key needs cert")
    if problems:
        raise ConfigError([f"{path}: {problem}" for problem in problems])
    directory = os.path.dirname(os.path.realpath(path))
    for key in document.keys() & _PATH_KEYS:
        document[key] = os.path.join(directory, os.path.expanduser(document[key]))
    if "cluster_id" in document:
        document["cluster_id"] = parse_cluster_id(document["cluster_id"])
    nodes = _joined(document.pop("nodes"))
    tls = document.pop("tls", False) or uses_tls_urls(nodes)
    files, _ = parse_parameters(nodes)
    return Profile(path=str(path), nodes=nodes, tls=tls, **(document | files))


def is_pinned(path: str | Path) -> bool:
    """Whether a profile can be read and names a cluster id."""
    try:
        return "cluster_id" in _read_document(path)
    except OSError, ValueError:
        return False


def _read_document(path: str | Path) -> dict[str, Any]:
    # Imported lazily: most commands run without a profile.
    from raftkv.config.toml_text import parse_toml
    from raftkv.system.text_files import checked_text

    with open(path, "rb") as file:
        mode = os.fstat(file.fileno()).st_mode
        data = file.read(_BYTES_MAX + 1)
    if os.name == "posix" and stat.S_ISREG(mode) and mode & stat.S_IWOTH:
        raise ValueError(
            f"any user can change it, and so redirect the password; run `chmod o-w {path}`"
        )
    if len(data) > _BYTES_MAX:
        raise ValueError(f"is larger than {_BYTES_MAX} bytes")
    return parse_toml(checked_text(data))


def _joined(nodes: str | list[str]) -> str:
    return nodes if isinstance(nodes, str) else ",".join(nodes)


def _problem(key: str, value: object) -> str:
    """Return what is wrong with one entry, or an empty string."""
    if key == "password":
        return _NO_PASSWORDS
    if key not in _KEYS:
        return f"unknown key {key!r}; the keys are {', '.join(_KEYS)}"
    if key == "nodes":
        return _nodes_problem(value)
    if key == "cluster_id":
        try:
            parse_cluster_id(value)
        except ValueError as error:
            return f"cluster_id: {error}"
    if key == "tls":
        return "" if isinstance(value, bool) else f"tls must be true or false, got {value!r}"
    if isinstance(value, str) and value and "\0" not in value:
        return ""
    return f"{key} must be a name in quotes, got {value!r}"


def _nodes_problem(value: object) -> str:
    listed: list[Any] = value if isinstance(value, list) else [value]
    if not all(isinstance(node, str) for node in listed):
        return 'nodes must be a list of addresses, for example ["HOST:7001"]'
    nodes = _joined(listed)
    try:
        parse_addresses(nodes)
        uses_tls_urls(nodes)
        parse_parameters(nodes)
        user, password = credentials_in(nodes)
    except ValueError as error:
        return f"nodes: {error}"
    if password:
        return f"nodes: {_NO_PASSWORDS}"
    return "nodes: name the user with the key user, not in a URL" if user else ""


def _local_cluster_link() -> Path:
    return _user_directory("XDG_STATE_HOME", ".local/state") / "local-cluster"


def prefer_local_cluster(directory: Path) -> Path | None:
    """Make commands ignore the default profile while the cluster in `directory` runs.

    Returns:
        That profile; None if there is none, in which case nothing is written.

    Raises:
        OSError: The link to the directory cannot be created.
    """
    path = None if os.environ.get(VARIABLE) else default_path()
    if path is not None:
        link = _local_cluster_link()
        link.parent.mkdir(parents=True, exist_ok=True)
        link.unlink(missing_ok=True)
        link.symlink_to(directory.resolve())
    return path


def running_local_cluster() -> Path | None:
    """Return the directory given to `prefer_local_cluster` if one of its nodes runs."""
    link = _local_cluster_link()
    if not os.path.isdir(link):
        return None
    from raftkv.deploy.processes import load_record

    records = (load_record(path) for path in link.glob("*.pid") if path.stem != "gateway")
    return link.resolve() if any(one and one.is_alive() for one in records) else None
