"""`raftkv recover`: the way back after a majority of the disks is lost.

`backup.offline.lost_majority` decides; this module opens the directories and explains.
"""

from __future__ import annotations

import contextlib
import os
import random
import shlex
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, NamedTuple, cast

import click

from raftkv.backup.offline import lost_majority
from raftkv.backup.offline.data_dir_reader import locked
from raftkv.backup.offline.lost_majority import Rebuilt
from raftkv.backup.offline.survey import DirectorySurvey, survey
from raftkv.cli import terminal
from raftkv.encoding.text import count_of
from raftkv.errors import (
    ConfigError,
    DamagedDataError,
    DirectoryInUseError,
    ProtocolError,
    RaftKvError,
    StorageError,
)
from raftkv.replica.event_loop import SystemClock
from raftkv.storage import replacement
from raftkv.storage.damage import is_too_new
from raftkv.storage.disk import RealDisk
from raftkv.storage.encryption_keys import NO_KEYS, KeyRing, load_data_keys, option_problem
from raftkv.storage.identity import IDENTITY_NAME, read_identity
from raftkv.storage.read_only import ReadOnlyDisk

_STAY_STOPPED = """\
All other nodes of the old cluster must stay stopped until their data directories are moved away.
If a majority of them ran again, there would be two clusters."""
_NEXT_STEPS = """\
Start the node with its existing config file. Then add each other member, with an empty data
directory: raftkv member add NAME CLIENT PEER
Users are as they were in the recovered data, so a password that was revoked later works again.
To set a new one: raftkv acl reset USER --config FILE"""


class _Found(NamedTuple):
    """One directory.

    Attributes:
        path: As the operator gave it.
        survey: What it holds; None if it cannot be read.
        problem: Why it cannot be read.
        blocks: Whether the problem can be solved, so that its data must not be passed over.
    """

    path: str
    survey: DirectorySurvey | None = None
    problem: str = ""
    blocks: bool = False


@click.command()
@click.argument("data_dirs", nargs=-1, required=True, metavar="DATA_DIR...",
                type=click.Path(exists=True, file_okay=False))  # fmt: skip
@click.option("--token", metavar="TOKEN", help="Recover, as described when this token was printed.")
@click.option("--data-key-file", "key_files", multiple=True, metavar="FILE",
              help="Encryption key file; may be repeated.")  # fmt: skip
@click.option("--json", "json_output", is_flag=True, help="Write JSON.")
def recover(
    data_dirs: tuple[str, ...], token: str | None, key_files: tuple[str, ...], json_output: bool
) -> None:
    """Start a new cluster after a majority of the disks is lost.

    Stop all nodes, and name every data directory that is left, or copies of them. Without --token,
    nothing is changed: the command shows what each holds, and up to which moment no acknowledged
    write is missing. With it, the best directory becomes a cluster of one. The original is kept.
    """
    try:
        keys = [NO_KEYS, *map(load_data_keys, key_files)]
    except ConfigError as error:
        raise click.UsageError(option_problem(error)) from error
    paths = list({os.path.realpath(path): path for path in data_dirs}.values())
    report: dict[str, Any] = {}
    try:
        with contextlib.ExitStack() as locks:
            if token is None or not _resume(paths, token, report):
                found = [_open(path, keys, locks) for path in paths]
                report["directories"] = list(map(_directory_facts, found))
                _decide(found, token, report)
    except (RaftKvError, OSError) as error:
        _show(report, key_files, json_output=json_output)
        terminal.echo_error(error, as_json_line=json_output)
        raise SystemExit(terminal.EXIT_FAILED) from error
    _show(report, key_files, json_output=json_output)


# ------------------------------------------------------------------------- reading


def _open(path: str, keys: Sequence[KeyRing], locks: contextlib.ExitStack) -> _Found:
    """Lock a directory until `locks` is closed, and read it with the first keys that fit."""
    problem = ""
    if not os.access(path, os.R_OK | os.X_OK):
        return _Found(path, problem="permission denied", blocks=True)
    try:
        disk = locks.enter_context(locked(path))
        for disk.keys in keys:
            try:
                return _Found(path, survey(disk))
            except ConfigError as error:
                problem = f"encrypted; {option_problem(error)}"
    except DirectoryInUseError as error:
        problem = f"its node must be stopped: {error}"
    except DamagedDataError as error:
        if not is_too_new(error) and not replacement.unfinished_token(disk):
            problem = f"damaged: {error}"
            if os.path.basename(error.file) == IDENTITY_NAME:
                problem += f"; `raftkv restore {shlex.quote(path)}` can still read the data"
            return _Found(path, problem=problem)
        problem = f"{error.detail}. {error.advice}"
    except (StorageError, ProtocolError) as error:
        problem = str(error)
    except RaftKvError as error:
        return _Found(path, problem=str(error))
    return _Found(path, problem=problem, blocks=True)


def _directory_facts(found: _Found) -> dict[str, Any]:
    one = found.survey
    if one is None:
        return {"path": found.path, "problem": found.problem}
    logs = (one.wal, one.snapshot_log)
    last_term, last = max(log.position for log in logs)
    damage = [str(error) for error in one.damage]
    if one.has_diverged:
        damage.append("the node stopped because its state differed from the cluster's")
    return {
        "path": found.path,
        "node": one.identity.node_id,
        "role": "witness" if one.is_witness else one.member and one.member.role.value,
        "cluster_id": one.cluster_id,
        "encrypted": one.disk.keys is not NO_KEYS,
        "snapshot_index": one.snapshot_log.base_index,
        "last_term": last_term,
        "last_index": last,
        "commit_index": max(log.commit_index for log in logs),
        "damage": damage,
    }


# ------------------------------------------------------------------------ deciding


def _decide(found: Sequence[_Found], token: str | None, report: dict[str, Any]) -> None:
    """Make the plan, carry it out if there is a token, and add the outcome to `report`."""
    if blocked := [one.path for one in found if one.blocks]:
        raise RaftKvError(
            f"{', '.join(blocked)} may hold the newest writes: solve the problem, or leave it out"
        )
    plan = lost_majority.make_plan([one.survey for one in found if one.survey])
    rebuilt = lost_majority.rebuild(plan)
    path = next(one.path for one in found if one.survey is plan.best)
    if token is not None and token != rebuilt.token:
        raise RaftKvError(
            f"token {token} was not printed for these directories as they are now, and nothing "
            "was changed. Stop all nodes, and run the command without --token again"
        )
    report["plan"] = _plan_facts(path, rebuilt)
    if token is None:
        return
    disk = _writable(path)
    disk.keys = plan.best.disk.keys
    try:
        if not cast(ReadOnlyDisk, plan.best.disk).holds_lock:
            disk.lock()
        wall_ms = SystemClock().wall_ms()
        lost_majority.carry_out(disk, rebuilt, wall_ms=wall_ms, random=random.SystemRandom())
    except StorageError as error:
        raise RaftKvError(
            f"{error}. Nothing is lost; solve that, and repeat the command"
        ) from error
    finally:
        disk.unlock()
    _conclude(path, token, report)


def _resume(paths: Sequence[str], token: str, report: dict[str, Any]) -> bool:
    """Finish the recovery with this token if it is past its commit point; return whether it is."""
    for path in paths:
        kept = os.path.join(path, replacement.kept_name(token))
        if not token.isalnum() or not os.path.isdir(kept):
            continue
        if replacement.unfinished_token(RealDisk(path)) == token:
            with locked(path):
                lost_majority.finish(_writable(path))
        elif not any(Path(kept).glob("*/*")):
            continue
        _conclude(path, token, report)
        return True
    return False


def _writable(path: str) -> RealDisk:
    """Open a directory for writing, as the user whose node must read the new files."""
    owner = os.stat(os.path.join(path, IDENTITY_NAME)).st_uid
    if owner != os.geteuid():
        raise RaftKvError(
            f"this command must run as the owner of the files in {path}, user {owner}, but runs "
            f"as user {os.geteuid()}"
        )
    for name in replacement.DATA_SUFFIXES:
        inner = os.path.join(path, name)
        if os.path.exists(inner) and os.stat(inner).st_dev != os.stat(path).st_dev:
            raise RaftKvError(
                f"{inner} must be on the same file system as {path}, because its files are "
                f"renamed. Recover a copy of the directory: cp -RLp {shlex.quote(path)} COPY"
            )
    return RealDisk(path)


def _conclude(path: str, token: str, report: dict[str, Any]) -> None:
    for directory, _, _ in os.walk(os.path.join(path, replacement.STAGING), topdown=False):
        with contextlib.suppress(OSError):
            os.rmdir(directory)
    identity = read_identity(RealDisk(path))
    assert identity is not None
    report["recovered"] = {
        "path": path,
        "node": identity.node_id,
        "cluster_id": identity.cluster_id,
        "pin_command": f"raftkv pin --replace --cluster-id {identity.cluster_id} FILE...",
        "original": os.path.join(path, replacement.kept_name(token)),
    }


def _plan_facts(path: str, rebuilt: Rebuilt) -> dict[str, Any]:
    plan = rebuilt.plan
    common = plan.log.last_common_index(plan.best.log) or 0
    return {
        "path": path,
        "node": plan.best.identity.node_id,
        "keys": rebuilt.store.status.key_count,
        "revision": rebuilt.store.revision,
        "added_entries": plan.log.last_index - common,
        "unconfirmed_entries": plan.log.last_index - plan.committed_index,
        "safe_revision": rebuilt.safe_revision,
        "safe_time_ms": rebuilt.safe_time_ms,
        "lacks_committed": plan.lacks_committed,
        "intact_majority": lost_majority.intact_voters(plan),
        "token": rebuilt.token,
    }


# ---------------------------------------------------------------------- explaining


def _show(report: dict[str, Any], key_files: Sequence[str], *, json_output: bool) -> None:
    if json_output:
        terminal.echo_json(report)
        return
    directories, plan, done = map(report.get, ("directories", "plan", "recovered"))
    paragraphs = list(map(_directory_text, directories or ()))
    if plan:
        paragraphs += _plan_text(plan)
    if done:
        paragraphs += [
            f"{done['path']} is now cluster {done['cluster_id']}, with {done['node']} as its only "
            f"member.\nThe original data is in {done['original']}; delete it once all is well.",
            "First give every pinned config file and profile the new id, on all machines, and also "
            f"pinned\ngateways and applications:\n  {done['pin_command']}",
            _NEXT_STEPS,
            _STAY_STOPPED,
        ]
    elif plan and directories:
        words = [one["path"] for one in directories]
        words += (word for file in key_files for word in ("--data-key-file", file))
        command = shlex.join(("raftkv", "recover", *words, "--token", plan["token"]))
        paragraphs += [
            _STAY_STOPPED,
            f"To make {plan['node']} a cluster of one, keeping its original data:\n  {command}",
        ]
    if paragraphs:
        click.echo(terminal.printable_text("\n\n".join(paragraphs)))


def _directory_text(facts: dict[str, Any]) -> str:
    if "problem" in facts:
        return f"{facts['path']}\n  not read: {facts['problem']}"
    role = f"{facts['role']} of" if facts["role"] else "not yet a member of"
    cluster = f"cluster {facts['cluster_id']}" if facts["cluster_id"] else "a cluster"
    snapshot = f"snapshot at entry {facts['snapshot_index']}"
    lines = [
        facts["path"],
        f"{facts['node']}, {role} {cluster}" + (", encrypted" if facts["encrypted"] else ""),
        f"{snapshot if facts['snapshot_index'] else 'no snapshot'}; log up to entry "
        f"{facts['last_index']} of term {facts['last_term']}, committed at least up to "
        f"{facts['commit_index']}",
        *(f"damaged: {damage}" for damage in facts["damage"]),
    ]
    return "\n  ".join(lines)


def _plan_text(plan: dict[str, Any]) -> list[str]:
    keys = count_of(plan["keys"], "key")
    lines = [f"The best directory is {plan['path']}: {keys} at revision {plan['revision']}."]
    if plan["added_entries"]:
        lines.append(f"Log entries added from other directories: {plan['added_entries']}.")
    if plan["unconfirmed_entries"]:
        lines.append(
            f"Log entries kept although they may never have been acknowledged: "
            f"{plan['unconfirmed_entries']}."
        )
    if plan["safe_time_ms"]:
        moment = datetime.fromtimestamp(plan["safe_time_ms"] // 1000, UTC)
        safe = (
            f"Every write acknowledged before {moment:%Y-%m-%dT%H:%M:%SZ} is there, and every "
            f"change up to revision {plan['safe_revision']}.\nLater writes"
        )
    else:
        safe = "No write is known to be committed.\nAcknowledged writes"
    later = "are known to" if plan["lacks_committed"] else "may"
    paragraphs = ["\n".join(lines), f"{safe} {later} be missing; nobody can tell how many."]
    if voters := plan["intact_majority"]:
        paragraphs.append(
            f"The majority does not seem to be lost: the directories of {', '.join(voters)} are "
            "intact.\nIf they are not old copies, start those nodes instead, which loses nothing."
        )
    return paragraphs
