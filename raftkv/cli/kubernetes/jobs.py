"""The nightly backup, and the check with which `helm install` and `helm upgrade` end."""

from __future__ import annotations

import contextlib
import math
import subprocess
import sys
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from typing import Final

import click

from raftkv.backup.s3.bucket import Prefix
from raftkv.backup.s3.conditions import NoConditionalWritesError, probe_conditions
from raftkv.backup.source import open_backups
from raftkv.cli import terminal
from raftkv.cli.install.probes import log_in, readiness
from raftkv.cli.kubernetes.release import (
    ARCHIVE,
    GUIDE,
    RESTORE_SOURCE,
    RESTORE_START,
    RESTORED_NODES,
    STORE_DEADLINE_S,
    Release,
    is_nightly_backup,
    read_text,
)
from raftkv.cli.waiting import wait_while
from raftkv.client.protocol import split_address
from raftkv.deploy.cluster_files import GATEWAY_USER
from raftkv.deploy.machine_directories import BACKUP_USER
from raftkv.errors import CommandError, RaftKvError

POLL_S: Final = 2.0
# A new cluster creates its users after its first election.
LOGIN_S_MAX: Final = 60.0
_ADMIN_PORT_OFFSET: Final = 200
_APP_USER: Final = "app"


def backup_command(release: Release, *words: str) -> list[str]:
    return [
        sys.executable, "-m", "raftkv", "--deadline", str(STORE_DEADLINE_S), "backup", *words,
        "--key-file", release.key_file,
    ]  # fmt: skip


def take_backup(release: Release, keep: int) -> None:
    """Store a backup. Only one that loads counts as fresh, and displaces an old one."""

    def run(*words: str) -> None:
        if code := subprocess.run(backup_command(release, *words), check=False).returncode:
            raise RaftKvError(f"`raftkv backup {words[0]}` exited with {code}")

    new = f"{release.s3_url}/raftkv-{datetime.now(UTC):%Y%m%dT%H%M%SZ}.backup"
    run("create", new, "--no-record")
    run("verify", new, "--replay")
    try:
        run("record", new)
    finally:
        run("prune", release.s3_url, "--keep", str(keep))
    with contextlib.closing(release.open_prefix()) as prefix:
        # This copy of the data must not outlive the retention.
        if RESTORE_START in dict(prefix.objects()):
            prefix.delete(RESTORE_START)


def why_no_node_is_ready(release: Release) -> str:
    """Return the reason of the last node, or an empty string if any node is ready."""
    why = ""
    for host, port in map(split_address, release.addresses):
        why, _ = readiness(f"{host}:{port + _ADMIN_PORT_OFFSET}", tls=bool(release.cacert))
        if not why:
            break
    return why


def await_cluster(release: Release, user: str) -> str:
    """Wait until a node is ready, log in, and return the cluster id."""

    def find_ready_node() -> None:
        if why := why_no_node_is_ready(release):
            raise RaftKvError(f"no node is ready; see `kubectl logs POD --all-containers`. {why}")

    _retried(find_ready_node, math.inf)
    try:
        return _retried(partial(log_in, release.target(user)), LOGIN_S_MAX)
    except RaftKvError as error:
        raise RaftKvError(_refused(user, error)) from None


def check_release(release: Release, *, keep: int, archives: bool) -> None:
    """Return once the cluster, its users and its backups are as the values say."""
    cluster_id = await_cluster(release, GATEWAY_USER)
    if error := _login_error(release, "default"):
        # The operator may have replaced this user.
        terminal.echo_warning(_refused("default", error))
    check_app_password(release)
    if release.s3_url:
        _check_backups(release, cluster_id, keep=keep, archives=archives)
    with release.target(GATEWAY_USER).open() as client:
        voters = sum(bool(member.get("voter")) for member in client.members())
    if voters < len(release.addresses):
        raise RaftKvError(
            f"only {voters} of {len(release.addresses)} nodes vote; add and promote the others: "
            "docs/reference/kubernetes.md#recover-from-one-volume"
        )
    click.echo(f"Cluster {cluster_id} is ready.")


def check_app_password(release: Release) -> None:
    """Raise if the user `app` exists, is on, and refuses its password in the Secret.

    Any other failure is a warning, because the operator may have replaced this user.
    """
    error = _login_error(release, _APP_USER)
    if error is None:
        return
    if isinstance(error, CommandError) and error.code == "WRONGPASS" and _is_app_on(release):
        raise RaftKvError(
            "the cluster refuses app-password of the Secret, so the URLs would not work. Add the "
            "password with `ACL SETUSER app >PASSWORD`, or put the old one back into the Secret. "
            "Then upgrade again: docs/reference/kubernetes.md#secrets"
        )
    terminal.echo_warning(_refused(_APP_USER, error))


def _login_error(release: Release, user: str) -> RaftKvError | None:
    try:
        with release.target(user).open() as client:
            client.ping()
    except RaftKvError as error:
        return error
    return None


def _is_app_on(release: Release) -> bool:
    """Ask the users that may list others. If neither can log in, the answer is no."""
    for user in (BACKUP_USER, "default"):
        with contextlib.suppress(RaftKvError), release.target(user).open() as client:
            lines = client.execute("ACL", "LIST")
            return any(line.split()[1:3] == [_APP_USER.encode(), b"on"] for line in lines)
    return False


def _check_backups(release: Release, cluster_id: str, *, keep: int, archives: bool) -> None:
    await_cluster(release, BACKUP_USER)
    keys = release.backup_keys()
    with contextlib.closing(release.open_prefix()) as prefix:
        names = [name for name, _ in prefix.objects()]
        if archives:
            _await_archive(release, prefix, cluster_id)
        if newest := max(filter(is_nightly_backup, names), default=""):
            (backup,) = open_backups(prefix.url_of(newest), keys, deadline_s=STORE_DEADLINE_S)
            _check_owner(backup.name, backup.header.cluster_id, cluster_id)
        else:
            take_backup(release, keep)
        # After the backup, which keeps a leftover restore.from from ever filling empty volumes.
        if release.restore_from:
            _check_restored(release, prefix, names, cluster_id)


def _refused(user: str, error: RaftKvError) -> str:
    return f"`{user}` cannot log in with its password in the Secret: {error}"


def _check_restored(release: Release, prefix: Prefix, names: list[str], cluster_id: str) -> None:
    restored = {read_text(prefix, one) for one in names if one.startswith(f"{RESTORED_NODES}/")}
    if restored != {cluster_id} or read_text(prefix, RESTORE_SOURCE) != release.restore_source:
        raise RaftKvError(
            f"{release.s3_url} records no restore of {release.restore_source} for this cluster, "
            "whose data is unchanged. To keep it, remove restore.from; otherwise see "
            f"{GUIDE}#restore-everything"
        )


def _await_archive(release: Release, prefix: Prefix, cluster_id: str) -> None:
    try:
        probe_conditions(prefix)
    except NoConditionalWritesError as error:
        raise RaftKvError(f"the object store {error.reason}; set s3.archive=false") from None
    url, keys = prefix.url_of(ARCHIVE), release.backup_keys()
    # It advances on an idle cluster too.
    ends_ms: set[int] = set()

    def archived_cluster() -> str:
        for newest in open_backups(url, keys)[-1:]:
            ends_ms.add(newest.until_ms)
            if len(ends_ms) > 1 or newest.header.cluster_id != cluster_id:
                return newest.header.cluster_id
        raise RaftKvError(f"{url} does not advance; see the log of the archive's pod")

    _check_owner(url, _retried(archived_cluster, math.inf), cluster_id)


def _check_owner(url: str, found: str, cluster_id: str) -> None:
    if found != cluster_id:
        raise RaftKvError(
            f"{url} belongs to cluster {found}; this one, {cluster_id}, needs its own s3.url"
        )


def _retried[T](attempt: Callable[[], T], timeout_s: float) -> T:
    results: list[T] = []

    def obstacle() -> str:
        try:
            results.append(attempt())
        except RaftKvError as error:
            return str(error)
        return ""

    if why := wait_while(obstacle, timeout_s, poll_s=POLL_S):
        raise RaftKvError(why)
    return results[0]
