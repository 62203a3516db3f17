"""Writes one directory for each machine, which `raftkv install` turns into a service.

They are made from the files in the operator's directory, and lie inside it.

Invariants: a machine's directory has only the passwords that this machine uses, and never the CA's
key. Existing passwords, backup keys and pins are kept.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Final
from urllib.parse import quote

from raftkv.config.peer_secret_file import ensure_peer_secret
from raftkv.config.pins import first_pin, keeping_pin, read_pin_file
from raftkv.config.schema import Config, split_address
from raftkv.config.writer import quoted, render_config
from raftkv.deploy import CERTIFICATE_DAYS
from raftkv.deploy import cluster_files as names
from raftkv.deploy.cluster_files import ClusterFiles, render_profile
from raftkv.deploy.git_ignore import ignore
from raftkv.errors import ConfigError
from raftkv.kv.acl.passwords import redis_hash
from raftkv.storage.encryption_keys import add_data_key, parse_keys
from raftkv.system.file_writing import replace_file
from raftkv.system.secret_files import SecretFile, password_of, read_option_file

CONFIG_NAME: Final = "node.toml"
USERS_NAME: Final = "users.acl"
BACKUP_PROFILE_NAME: Final = "backup.toml"
BACKUP_KEYS_NAME: Final = "backup.keys"
CA_NAME: Final = "ca.pem"
APP_ENVIRONMENT_NAME: Final = "app.env"
# An empty file: the node is new, and `install` lets it vote.
JOINING_NAME: Final = "joining"
GATEWAY_ADDRESS: Final = "127.0.0.1:6379"
GATEWAY_DIRECTORY: Final = "gateway"
BACKUP_DIRECTORY: Final = "backup"
BACKUP_USER: Final = "backup"

USER_RULES: Final = {
    "app": "~* &* +@all -@admin",
    names.GATEWAY_USER: names.GATEWAY_RULES,
    BACKUP_USER: "%R~* +raft|backup +acl|list +raft|members",
}


def earlier_tls(directory: Path) -> bool | None:
    """Return whether the cluster of an earlier `init --hosts` uses TLS; None if no file tells."""
    found = []
    # Not `node1.toml`, which a local cluster has too.
    for name in (names.PROFILE_NAME, f"n1/{names.PROFILE_NAME}", f"n1/{CONFIG_NAME}"):
        with contextlib.suppress(ConfigError):
            document = read_pin_file(directory / name).document
            found.append(bool(document.get("tls") or document.get("cacert")))
    return any(found) if found else None


def secrets_to_be_made(directory: Path, *, tls: bool) -> list[Path]:
    """Return the secrets that the directory of an earlier `init --hosts` lacks.

    Raises:
        ConfigError: Its files are pinned, so its cluster runs, and would not know new secrets.
    """
    from raftkv.deploy import ca

    earlier = [directory / one for one in (names.PROFILE_NAME, "node1.toml", f"n1/{CONFIG_NAME}")]
    if not any(path.exists() for path in earlier):
        return []
    paths = [directory / one for one in (names.PEER_SECRET_NAME, names.PASSWORD_NAME)]
    paths += [directory / BACKUP_KEYS_NAME, *(password_file(directory, one) for one in USER_RULES)]
    if tls and ca.issued_in(directory):
        paths.append(directory / CA_NAME)
    missing = [path for path in paths if not path.exists()]
    if missing and (pin := first_pin(earlier)):
        raise ConfigError([
            *(f"{path}: is missing, and cluster {pin} knows no other" for path in missing),
            "nothing was written. Copy these files back, or use another --dir for a new cluster",
        ])  # fmt: skip
    return missing


def write_for_new_cluster(directory: Path, cluster: ClusterFiles, *, tls: bool) -> None:
    """Write the directories of the founding nodes, of the gateways and of the backup machine.

    Raises:
        ConfigError: A file cannot be read or written.
    """
    authority, passwords = [CA_NAME] if tls else [], user_passwords(directory)
    with _file_errors(directory):
        users = users_file(passwords)
        shared = _read(directory, names.PEER_SECRET_NAME, names.PASSWORD_NAME, names.PROFILE_NAME)
        for member, config in zip(cluster.members, cluster.configs, strict=True):
            own = {CONFIG_NAME: config.read_bytes(), USERS_NAME: users}
            _write(directory / member.id, shared | own)
        ignore(directory, f"/{BACKUP_KEYS_NAME}")
        if not (directory / BACKUP_KEYS_NAME).exists():
            add_data_key(str(directory / BACKUP_KEYS_NAME))
        profile = render_profile(cluster.members, user=BACKUP_USER, cacert="".join(authority))
        files = _read(
            directory, *authority, BACKUP_KEYS_NAME, password_file(directory, BACKUP_USER).name
        )
        _write(directory / BACKUP_DIRECTORY, files | {BACKUP_PROFILE_NAME: profile.encode()})
        login = password_file(directory, names.GATEWAY_USER).name
        files = _read(directory, *authority, names.GATEWAY_PROFILE_NAME, login)
        url = f"REDIS_URL=redis://app:{quote(passwords['app'], safe='')}@{GATEWAY_ADDRESS}\n"
        _write(directory / GATEWAY_DIRECTORY, files | {APP_ENVIRONMENT_NAME: url.encode()})


def write_for_member(directory: Path, config: Config, *, is_joining: bool) -> Path:
    """Write the directory of a node of a running cluster, and return it.

    Args:
        directory: The operator's directory, with the cluster's secrets and its CA.
        config: The node's config.
        is_joining: The node is a new member, and does not replace one.

    Raises:
        ConfigError: A file is missing, or cannot be written.
    """
    home, security, tls = directory / config.node.id, config.security, config.tls
    if config.node.id in (GATEWAY_DIRECTORY, BACKUP_DIRECTORY, os.curdir, os.pardir):
        raise ConfigError([f"{home}: cannot be the directory of a node; choose another name"])
    shared = (security.peer_secret_file, security.password_file, security.data_key_file)
    paths = [Path(one) for one in (*shared, tls.ca_file, tls.cert_file, tls.key_file) if one]
    if foreign := [path for path in paths if path.parent != Path(names.HOST_DIRECTORY)]:
        raise ConfigError([
            f"{path}: the leader keeps this file outside {names.HOST_DIRECTORY}; change the "
            "setting with --set, or use --write-config" for path in foreign
        ])  # fmt: skip
    copied = [Path(one).name for one in (*shared, tls.ca_file) if one]
    if missing := [directory / name for name in copied if not (directory / name).exists()]:
        raise ConfigError([f"{path}: is missing; copy it there from a node" for path in missing])
    with _file_errors(directory):
        files = _read(directory, *copied)
        files |= {
            names.PROFILE_NAME: _profile_of(config).encode(),
            CONFIG_NAME: render_config(config).encode(),
        }
        if tls.cert_file:
            files |= _certificate(directory, config)
        _write(home, files | ({JOINING_NAME: b""} if is_joining else {}))
    return home


def _profile_of(config: Config) -> str:
    """Render a profile that uses only the node's own files, not the operator's login."""
    tls, nodes = config.tls, [member.client for member in config.members]
    if tls.client_address:
        port = split_address(tls.client_address)[1]
        nodes = [f"{one.rpartition(':')[0]}:{port}" for one in nodes]
    lines = [
        f"nodes = [{', '.join(map(quoted, nodes))}]",
        f'cluster_id = "{config.node.cluster_id}"',
    ]
    files = {"password_file": config.security.password_file}
    if tls.client_address or not config.listen.client:
        lines.append("tls = true")
        files["cacert"] = tls.ca_file
        if tls.client_certificates == "required":
            files |= {"cert": tls.cert_file, "key": tls.key_file}
    lines += [f"{key} = {quoted(Path(path).name)}" for key, path in files.items() if path]
    return "\n".join([*lines, ""])


def _certificate(directory: Path, config: Config) -> dict[str, bytes]:
    """Issue the node's certificate; return it and its key by the names in the config."""
    from raftkv.deploy import ca

    if not (key := ca.files_of(directory, ca.CA_NAME).key).exists():
        raise ConfigError([f"{key}: is missing; the node's certificate needs the CA's key"])
    tls, issued = config.tls, [node.hosts for _, node in ca.issued_in(directory)]
    own = split_address(tls.client_address or config.own_member.client)[0]
    members = {split_address(member.client)[0] for member in config.members}
    # Those of `--extra-host` are in every certificate, after the node's own host.
    extra = {one for hosts in issued for one in hosts[1:] if all(one in it for it in issued)}
    node = ca.for_member(directory, config.node.id, [own, *sorted(extra - members)])
    cluster = tls.cluster_name or ca.cluster_of(directory) or ca.CLUSTER_DEFAULT
    now = datetime.now(UTC)
    ca.write_certificates(directory, [node], cluster=cluster, days=CERTIFICATE_DAYS, now=now)
    return {
        Path(tls.cert_file).name: node.files.certificate.read_bytes(),
        Path(tls.key_file).name: node.files.key.read_bytes(),
    }


def pinnable_files(directory: Path) -> Sequence[Path]:
    """Return the configs and profiles in the operator's directory, and in those of its machines."""
    patterns = ("node*.toml", names.PROFILE_NAME, names.GATEWAY_PROFILE_NAME, BACKUP_PROFILE_NAME)
    return sorted(
        path for depth in ("", "*/") for name in patterns for path in directory.glob(depth + name)
    )


def check_keeps_keys(path: Path, new: bytes) -> None:
    """Raise `ConfigError` if `path` is a key file, and has a key that the new content lacks."""

    def ids(data: bytes) -> set[str]:
        text = SecretFile("", "", data).text.decode("utf-8", "replace")
        try:
            return {key.id.hex() for key in parse_keys(str(path), text)[0]}
        except ConfigError:
            return set()

    if path.exists() and (lost := ids(path.read_bytes()) - ids(new)):
        raise ConfigError([
            f"{path}: has the key {min(lost)}, which its replacement lacks. Copy that line to the "
            f"other {path.name}, or delete it if no data needs it"
        ])  # fmt: skip


def users_file(passwords: Mapping[str, bytes]) -> bytes:
    """Return the content of `security.users_file` for the users in `USER_RULES`."""
    text = "# Created when the cluster is founded. Later changes here have no effect.\n"
    for user, rules in USER_RULES.items():
        text += f"user {user} on #{redis_hash(passwords[user]).decode()} {rules}\n"
    return text.encode()


def password_file(directory: Path, user: str) -> Path:
    return directory / f"{user}-{names.PASSWORD_NAME}"


def read_password(path: Path) -> bytes:
    return password_of(read_option_file("password file", str(path)))


def user_passwords(directory: Path) -> dict[str, bytes]:
    """Return the password of each user in `USER_RULES`, and first make those that are missing."""
    paths = {user: password_file(directory, user) for user in USER_RULES}
    with _file_errors(directory):
        for path in paths.values():
            ignore(directory, f"/{path.name}")
            ensure_peer_secret(path)
    return {user: read_password(path) for user, path in paths.items()}


def _read(directory: Path, *files: str) -> dict[str, bytes]:
    return {name: (directory / name).read_bytes() for name in files}


def _write(home: Path, files: Mapping[str, bytes]) -> None:
    home.mkdir(mode=0o700, exist_ok=True)
    for name in {USERS_NAME, JOINING_NAME} - files.keys():
        (home / name).unlink(missing_ok=True)
    pin = first_pin([home.parent / names.PROFILE_NAME])
    for name, wanted in files.items():
        check_keeps_keys(home / name, wanted)
        data = keeping_pin(home / name, wanted, pin) if name.endswith(".toml") else wanted
        is_public = name.endswith(".toml") or name in (CA_NAME, "node.pem")
        if not is_public:
            ignore(home.parent, f"/{home.name}/{name}")
        replace_file(home / name, data, mode=0o644 if is_public else 0o600)


@contextlib.contextmanager
def _file_errors(directory: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise ConfigError([f"{error.filename or directory}: {error.strerror or error}"]) from None
