"""Checks the values of an install, an upgrade or a rollback, before Helm changes any pod.

A cluster that does not answer never fails these checks, because the new values may be its repair.
"""

from __future__ import annotations

import contextlib
import dataclasses
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import Final

import raftkv
from raftkv.cli import terminal
from raftkv.cli.commands.cluster.member_machine import cluster_id_of
from raftkv.cli.commands.nodes.secret_checks import check_secret_files
from raftkv.cli.kubernetes import jobs
from raftkv.cli.kubernetes.release import Release
from raftkv.cli.kubernetes.volume import DATA_VOLUME
from raftkv.client.protocol import decode_text
from raftkv.config.loader import parse_config
from raftkv.config.schema import Config
from raftkv.deploy.cluster_files import GATEWAY_USER
from raftkv.errors import ConfigError, RaftKvError
from raftkv.storage.encryption_keys import load_data_keys

USERS_VOLUME: Final = PurePosixPath("/run/raftkv")


def check_image(needed: str) -> None:
    """Raise `ConfigError` if this program is older than the chart, which relies on its defaults."""

    def numbers(version: str) -> list[int]:
        return [int(part) for part in version.split(".") if part.isdecimal()]

    if numbers(raftkv.__version__) < numbers(needed):
        raise ConfigError([f"image.tag: has raftkv {raftkv.__version__}; the chart needs {needed}"])


def check_values(
    variables: Mapping[str, str], *, certificates_may_follow: bool, checks_password: bool
) -> None:
    """Raise unless every node would start, and the URLs would have a password that works.

    Args:
        variables: Those of a node's pod. `CONFIG_FILE_TEXT` has the new config file, and
            `CONFIG_FILE_IN_USE` the path of the current one, which an install lacks.
        certificates_may_follow: Missing certificates may be created later in the same operation.
        checks_password: Whether to try the password of `app`.

    Raises:
        ConfigError: A node would refuse its settings, or the files that they name.
        RaftKvError: The cluster refuses the password of `app`.
    """
    pods = [address.partition(".")[0] for address in Release.of(variables).addresses]
    release = Release.of(_variables_of(pods[0], variables))
    # A parent chart, or a tool that only renders, creates the Secret after the hooks.
    has_secret = any(not one.name.startswith(".") for one in release.secrets.iterdir())
    may_follow = [] if has_secret else [str(release.secrets)]
    # This pod has no data volume.
    may_follow.append(f"{DATA_VOLUME}/")
    if certificates_may_follow and release.cacert:
        may_follow.append(str(Path(release.cacert).parent.parent))

    problems: list[str] = []
    warnings: list[str] = []
    data_dirs: list[str] = []
    for pod in pods:
        text, own = variables["CONFIG_FILE_TEXT"], _variables_of(pod, variables)
        loaded = parse_config(text, source="config", environment=own)
        data_dirs.append(loaded.config.node.data_dir)
        files = check_secret_files(_without_users_file(loaded.config))
        missing = [one for one in files.unavailable if not any(map(one.__contains__, may_follow))]
        problems += [*_misplaced_paths(loaded.config), *files.problems, *missing]
        warnings += [*loaded.warnings, *files.warnings]
    if not problems:
        problems += _lost_keys(Path(variables["CONFIG_FILE_IN_USE"]), loaded.config)
    for warning in dict.fromkeys(warnings):
        terminal.echo_warning(warning)
    if problems:
        raise ConfigError(list(dict.fromkeys(problems)))

    if has_secret and not jobs.why_no_node_is_ready(release):
        _check_pin(release, loaded.config.node.cluster_id)
        _check_data_dir(release, data_dirs)
        if checks_password:
            jobs.check_app_password(release)


def _variables_of(pod: str, variables: Mapping[str, str]) -> dict[str, str]:
    """Return the variables as a node's pod would get them. Some contain the pod's name."""
    own_name = variables["RAFTKV_NODE_ID"]
    return {name: value.replace(own_name, pod) for name, value in variables.items()}


def _without_users_file(config: Config) -> Config:
    """Leave out the file that the pod's container `prepare` writes."""
    return dataclasses.replace(config, security=dataclasses.replace(config.security, users_file=""))


def _misplaced_paths(config: Config) -> Iterator[str]:
    """Yield a problem for each path that a node writes to, if it is not on a volume."""
    data_dir, users_file = config.node.data_dir, config.security.users_file
    if ".." in data_dir or not PurePosixPath(data_dir).is_relative_to(DATA_VOLUME):
        yield f"node.data_dir: {data_dir} must be on the volume {DATA_VOLUME}"
    if PurePosixPath(users_file).parent not in (USERS_VOLUME, DATA_VOLUME):
        yield f"security.users_file: the chart writes this file, so it must be in {USERS_VOLUME}"


def _lost_keys(config_in_use: Path, config: Config) -> Iterator[str]:
    """Yield a problem if the nodes have a data key that the new settings would take away."""
    try:
        old = tomllib.loads(config_in_use.read_text())["security"]["data_key_file"]
    except OSError, KeyError, tomllib.TOMLDecodeError:
        return
    new = config.security.data_key_file
    if old and not new:
        yield f"security.data_key_file: is missing, but the data is encrypted with {old}"
    # Files that this pod cannot read cannot be compared.
    with contextlib.suppress(ConfigError):
        if new and (lost := load_data_keys(old).ids - load_data_keys(new).ids):
            yield f"security.data_key_file: {new} lacks the key {min(lost)}, which {old} has"


def _check_data_dir(release: Release, data_dirs: Sequence[str]) -> None:
    """Raise unless the leader's directory is among the new ones, which may differ by pod."""
    running = data_dirs[0]
    with contextlib.suppress(RaftKvError), release.target("default").open() as cluster:
        running = decode_text(cluster.execute("CONFIG", "GET", "dir")[b"dir"])
    if PurePosixPath(running) not in map(PurePosixPath, data_dirs):
        raise ConfigError([f"node.data_dir: cannot change, because the data is in {running}"])


def _check_pin(release: Release, pin: str) -> None:
    running = ""
    if pin:
        with contextlib.suppress(RaftKvError), release.target(GATEWAY_USER).open() as cluster:
            running = cluster_id_of(cluster)
    if running not in ("", pin):
        raise ConfigError([f"node.cluster_id: is {pin}, but the running cluster is {running}"])
