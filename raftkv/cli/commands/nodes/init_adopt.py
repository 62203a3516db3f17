"""`raftkv init --adopt`: completes the directory of a cluster that an older release deployed.

Invariants: every refusal comes before the first change. No key is made or replaced, and no existing
user is changed. A password is on disk before its user exists, so a run can be repeated.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from pathlib import Path

import click

from raftkv.cli.install.probes import log_in, target_of
from raftkv.cli.profile import Profile, read_profile
from raftkv.cli.target import Target
from raftkv.client.protocol import decode_text
from raftkv.config.pins import read_pin_file, write_pin
from raftkv.config.writer import quoted
from raftkv.deploy import machine_directories as machines
from raftkv.deploy.cluster_files import GATEWAY_USER, PROFILE_NAME
from raftkv.errors import CommandError, ConfigError
from raftkv.kv.acl.passwords import redis_hash
from raftkv.storage.encryption_keys import load_data_keys, option_problem

_WITH_PROFILE = (GATEWAY_USER, machines.BACKUP_USER)


def adopt(directory: Path) -> None:
    """Write the directories of the gateways and the backup machine, and create missing users.

    Raises:
        ConfigError: Lists the files that the operator must provide.
        RaftKvError: The cluster cannot be used with the directory's profile.
    """
    profile = read_profile(directory / PROFILE_NAME)
    if not profile.cluster_id:
        command = f"raftkv pin {shlex.quote(str(directory))}"
        raise ConfigError([f"{profile.path}: names no cluster; run `{command}` first"])
    target = target_of(profile.path)
    log_in(target)
    with target.open() as cluster:
        existing = {decode_text(name) for name in cluster.execute("ACL", "USERS")}
        if problems := [*_problems(directory, profile, target, existing)]:
            raise ConfigError(problems)
        passwords = machines.user_passwords(directory)
        for user, rules in machines.USER_RULES.items():
            if user not in existing:
                password = b"#" + redis_hash(passwords[user])
                cluster.execute("ACL", "SETUSER", user, "on", password, *rules.split())
                click.echo(f"created the user {user}: {rules}")
    files = {user: _files_of(user, directory, profile) for user in _WITH_PROFILE}
    machines.write_for_clients(directory, files[GATEWAY_USER], files[machines.BACKUP_USER])
    for path in machines.pinnable_files(directory):
        if not read_pin_file(path).pin:
            write_pin(path, profile.cluster_id)


def _problems(
    directory: Path, profile: Profile, target: Target, existing: set[str]
) -> Iterator[str]:
    keys = directory / machines.BACKUP_KEYS_NAME
    if keys.exists():
        try:
            load_data_keys(str(keys))
            machines.check_keeps_keys(
                directory / machines.BACKUP_DIRECTORY / keys.name, keys.read_bytes()
            )
        except ConfigError as error:
            yield option_problem(error, "the key of the backups")
    else:
        yield (
            f"{keys}: is missing. Copy it from the backup machine; only if no backup is encrypted "
            f"yet, make one with `raftkv data-key add {shlex.quote(str(keys))}`"
        )
    for user in machines.USER_RULES:
        path = machines.password_file(directory, user)
        if user in existing and not path.exists():
            yield f"{path}: is missing; put the password of the existing user {user} into it"
        elif user in existing and not _logs_in(target, user, machines.read_password(path)):
            yield f"{path}: is not the password of the existing user {user}, or that is disabled"
    for user in _WITH_PROFILE:
        if profile.cert and not all((directory / one).exists() for one in _certificate(user)):
            yield (
                f"{directory / _certificate(user)[0]}: is missing, or its key, and the profile has "
                f"a client certificate; issue one with `raftkv certs --client {user}`"
            )
    for path in machines.pinnable_files(directory):
        if (pin := read_pin_file(path).pin.strip().lower()) not in ("", profile.cluster_id):
            yield f"{path}: is pinned to cluster {pin}, not to {profile.cluster_id}"


def _logs_in(target: Target, user: str, password: bytes) -> bool:
    try:
        with target.with_login(user, decode_text(password)).open() as client:
            client.ping()
    except CommandError as error:
        if not error.message.startswith(("WRONGPASS", "NOPERM")):
            raise
        return error.message.startswith("NOPERM")
    return True


def _certificate(user: str) -> tuple[str, str]:
    return f"{user}.pem", f"{user}-key.pem"


def _files_of(user: str, directory: Path, operator: Profile) -> dict[str, bytes]:
    """Return a profile that reaches the nodes as the operator's does, and its TLS files."""
    files: dict[str, bytes] = {}
    entries = {"user": user, "password_file": machines.password_file(directory, user).name}
    if operator.cacert:
        entries["cacert"] = machines.CA_NAME
        files[machines.CA_NAME] = Path(operator.cacert).read_bytes()
    if operator.cert:
        entries["cert"], entries["key"] = _certificate(user)
        files |= {name: (directory / name).read_bytes() for name in _certificate(user)}
    nodes = ", ".join(quoted(one.strip()) for one in operator.nodes.split(",") if one.strip())
    lines = [f"nodes = [{nodes}]", *(["tls = true"] if operator.tls else [])]
    lines += [f"{key} = {quoted(value)}" for key, value in entries.items()]
    return files | {f"{user}.toml": "\n".join([*lines, ""]).encode()}
