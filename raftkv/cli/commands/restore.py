"""`raftkv restore`: options and summaries. `backup.restore` rebuilds the state."""

from __future__ import annotations

import contextlib
import os
import random
import shlex
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click

from raftkv.cli import terminal
from raftkv.cli.commands.backup_reading import key_file_option
from raftkv.cli.commands.node import OBSERVERS, OVERRIDES, WITNESSES, load_file
from raftkv.cli.options import Target, offline_if
from raftkv.config.schema import MEMBERS_MAX, split_address
from raftkv.errors import CommandError, ConfigError, IndefiniteError, RaftKvError
from raftkv.kv.catalog.databases import DATABASES

if TYPE_CHECKING:
    from raftkv.backup.restore import Changes, PastState
    from raftkv.replica.offline.new_cluster import NewCluster, Token
    from raftkv.seams import DataKeys
    from raftkv.types import Member

# Each destination, and the options that belong to it and not to all.
_OPTIONS_OF: Final = {
    "--dir": (
        "--size",
        "--observers",
        "--witnesses",
        "--base-port",
        "--data-key-file",
        "--new-password",
    ),
    "--config": ("--token", "--set", "--new-password"),
    "--keys": ("--replace", "--db", "--nodes", "--host", "--port"),
}
_USERS_SHOWN: Final = 10
_FIRST_START_ONLY: Final = (
    "A token is only for a node's first start. If this node has already run in the restored "
    "cluster, empty this directory before you start it, or acknowledged writes may be lost."
)


@click.command()
@click.argument("source", type=click.Path(exists=True, allow_dash=True))
@click.option("--at", metavar="TIME|REVISION",
              help="A revision, or an ISO 8601 time. [default: the newest state]")  # fmt: skip
@click.option("--keep-ttl", is_flag=True,
              help="Give keys the time that they had left, not their deadlines.")  # fmt: skip
@key_file_option("Key file, if the backup is encrypted.")
@click.option("--dir", "directory", metavar="DIR", type=click.Path(file_okay=False, path_type=Path),
              help="Write a new cluster for `raftkv up --dir DIR`.")  # fmt: skip
@click.option("--size", type=click.IntRange(1, MEMBERS_MAX), metavar="N",
              help="With --dir: number of nodes. [default: 3]")  # fmt: skip
@OBSERVERS
@WITNESSES
@click.option("--base-port", type=int, metavar="PORT",
              help="With --dir: client port of the first node. [default: 7001]")  # fmt: skip
@click.option("--data-key-file", default="", metavar="KEYS",
              help="With --dir: encrypt the data directories with these keys.")  # fmt: skip
@click.option("--config", "-c", "config_path", metavar="FILE",
              help="Write the data directory of one node of a new cluster.")  # fmt: skip
@OVERRIDES
@click.option("--token", metavar="TOKEN", help="With --config: as printed for the first node.")
@click.option("--new-password", "new_passwords", multiple=True, metavar="USER=FILE",
              help="Replace a user's passwords with the one in FILE; may be repeated.")  # fmt: skip
@click.option("--keys", "patterns", multiple=True, metavar="PATTERN",
              help="Copy the keys that match into a running cluster; may be repeated.")  # fmt: skip
@click.option("--db", "database", type=click.IntRange(0, DATABASES - 1), metavar="NUMBER",
              help="With --keys: only this database. [default: all]")  # fmt: skip
@click.option("--replace", is_flag=True, help="With --keys: overwrite keys that exist.")
@offline_if("directory", "config_path")
def restore(
    source: str, at: str | None, keep_ttl: bool, keys: DataKeys, directory: Path | None,
    size: int | None, base_port: int | None, data_key_file: str, config_path: str | None,
    overrides: tuple[str, ...], token: str | None, new_passwords: tuple[str, ...],
    patterns: tuple[str, ...], database: int | None, replace: bool, observers: int | None,
    witnesses: int | None, target: Target,
) -> None:  # fmt: skip
    """Restore SOURCE: a backup, a directory of `backup follow`, or - for a pipe.

    With --dir or --config, the result is a new cluster, whose revisions are above all of the old
    one's; the directory must be empty. With --keys, some keys are copied into a running cluster.
    `raftkv backup inspect` shows the value of --at that precedes each FLUSHALL.
    """
    from raftkv.backup.restore import Changes

    _check_options()
    if patterns:
        target.announce_writes()
    load = _loader(source, at, keys)
    if patterns:
        _copy_keys(load, patterns, database, target, keeps_ttls=keep_ttl, replaces=replace)
        return
    changes = Changes(keep_ttl, dict(map(_password_of, new_passwords)))
    with _nothing_restored():
        if directory is not None:
            members = _local_members(size, observers, witnesses, base_port)
            restored = _restore_cluster(load, changes, directory, members, data_key_file)
        else:
            assert config_path is not None
            restored = _restore_node(load, changes, config_path, overrides, token)
    _report(*restored, target)


def _check_options() -> None:
    """Require exactly one destination, and no option of another."""
    context = click.get_current_context()
    given = [
        parameter.opts[0]
        for parameter in context.command.params
        if context.get_parameter_source(parameter.name or "")
        is click.core.ParameterSource.COMMANDLINE
    ]
    chosen = [one for one in _OPTIONS_OF if one in given]
    if len(chosen) != 1:
        raise click.UsageError("Give exactly one of --dir, --config and --keys.")
    if "--data-key-file" in given and not context.params["data_key_file"]:
        # An unset shell variable must not turn encryption off.
        raise click.UsageError("--data-key-file must name a file, got ''.")
    for option in given:
        owners = [one for one, options in _OPTIONS_OF.items() if option in options]
        if owners and chosen[0] not in owners:
            raise click.UsageError(f"{option} needs {' or '.join(owners)}.")


def _keys_of(option: str, path: str) -> DataKeys:
    from raftkv.storage.encryption_keys import load_data_keys, option_problem

    try:
        return load_data_keys(path)
    except ConfigError as error:
        raise click.UsageError(option_problem(error, option)) from error


def _password_of(argument: str) -> tuple[bytes, bytes]:
    """Return the user and the password for a value of --new-password."""
    from raftkv.secret_files import password_of, password_warnings, read_option_file

    user, _, path = argument.partition("=")
    if not user or not path:
        # The value is not shown: it may be a password that was typed by mistake.
        raise click.UsageError("--new-password must have the form USER=FILE.")
    try:
        file = read_option_file("--new-password", path)
        password = password_of(file)
    except ConfigError as error:
        raise click.UsageError(error.problems[0]) from None
    for warning in password_warnings(file):
        terminal.echo_warning(warning)
    return os.fsencode(user), password


def _loader(source: str, at: str | None, keys: DataKeys) -> Callable[[], PastState]:
    """Check the moment now, and return a function that reads the state, which may take long."""
    from raftkv.backup.moment_parser import parse_moment
    from raftkv.backup.restore import state_at
    from raftkv.backup.source import open_backups
    from raftkv.replica.offline.replay import NEWEST
    from raftkv.storage.encryption_keys import NO_KEYS, PLAIN

    try:
        moment = NEWEST if at is None else parse_moment(at)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--at") from None

    def load() -> PastState:
        state = state_at(open_backups(source, keys), moment)
        if state.header.key_id == PLAIN and keys is not NO_KEYS:
            terminal.echo_warning(
                f"{source} is not encrypted, so --key-file does not show that it is authentic"
            )
        return state

    return load


@contextlib.contextmanager
def _nothing_restored() -> Iterator[None]:
    """Report file errors and Ctrl-C as plain failures; for code that cleans up after itself."""
    try:
        yield
    except KeyboardInterrupt:
        raise RaftKvError("interrupted; nothing was restored") from None
    except BrokenPipeError:
        raise
    except OSError as error:
        where = f"{error.filename}: " if error.filename else ""
        raise RaftKvError(f"{where}{error.strerror or error}; nothing was restored") from error


# ------------------------------------------------------------ a new cluster


class _Restored(NamedTuple):
    """What to report about a new cluster: its facts, its directory, and what to do next."""

    facts: dict[str, Any]
    place: str
    steps: list[str]


def _local_members(
    size: int | None, observers: int | None, witnesses: int | None, base_port: int | None
) -> Sequence[Member]:
    from raftkv.cli.commands.local_cluster import NODES
    from raftkv.deploy.cluster_files import BASE_PORT, RoleCounts, local_members

    try:
        return local_members(
            size or NODES,
            base_port=BASE_PORT if base_port is None else base_port,
            roles=RoleCounts(observers or 0, witnesses or 0),
        )
    except ConfigError as error:
        raise click.UsageError(error.problems[0]) from None


def _restore_cluster(
    load: Callable[[], PastState], changes: Changes, directory: Path, members: Sequence[Member],
    key_file: str,
) -> _Restored:  # fmt: skip
    from raftkv.backup.restored_files import check_empty, write_local_cluster

    keys = _keys_of("--data-key-file", key_file)
    check_empty(directory)
    state = load()
    cluster, _, facts = _begin(state, members, changes, None)
    base_port = split_address(members[0].client)[1]
    write_local_cluster(directory, cluster, base_port=base_port, keys=keys, key_file=key_file)
    _warn_if_plain(state, keys, "--data-key-file")
    start = f"Start it with: raftkv up --dir {shlex.quote(str(directory))}"
    return _Restored(facts, str(directory), [start])


def _restore_node(
    load: Callable[[], PastState], changes: Changes, path: str, overrides: tuple[str, ...],
    given_token: str | None,
) -> _Restored:  # fmt: skip
    from raftkv.backup.restored_files import check_empty, write_member

    config = load_file(path, overrides).config
    if all(member.id != config.node.id for member in config.members):
        raise click.UsageError(f"{path} must list {config.node.id} among the [[members]].")
    keys = _keys_of("security.data_key_file", config.security.data_key_file)
    check_empty(Path(config.node.data_dir))
    state = load()
    has_password = state.store.users.is_decided
    cluster, token, facts = _begin(state, config.members, changes, given_token)
    write_member(config, cluster, keys)
    _warn_if_plain(state, keys, "security.data_key_file")
    if config.security.password_file and has_password and b"default" not in changes.passwords:
        terminal.echo_warning(
            "security.password_file has no effect: `default` has the passwords of the backup"
        )
    words = ["--config", path, *(word for one in overrides for word in ("--set", one))]
    steps = [f"Start it with: raftkv start {shlex.join(words)}"]
    if given_token is None and len(config.members) > 1:
        steps += [
            "For each other node, run the same command with its own config and the same backup, "
            f"and add:\n  --token {token}",
            "Once a majority runs, the others may instead start with empty directories.",
        ]
    if given_token is not None:
        steps.insert(0, _FIRST_START_ONLY)
    return _Restored(facts | {"token": str(token)}, config.node.data_dir, steps)


def _begin(
    state: PastState, members: Sequence[Member], changes: Changes, given_token: str | None
) -> tuple[NewCluster, Token, dict[str, Any]]:
    """Make the new cluster; also return its token, and the facts to report."""
    from raftkv.backup.restore import restored_cluster
    from raftkv.replica.offline.new_cluster import new_token, parse_token

    store, options, now_ms = state.store, changes.described(state), time.time_ns() // 1_000_000
    if given_token is None:
        source = random.SystemRandom()
        token = new_token(store, members, wall_ms=now_ms, random=source, options=options)
    else:
        token = parse_token(given_token, store, members, wall_ms=now_ms, options=options)
    key_count = store.key_count
    cluster = restored_cluster(state, members, token, changes)
    users = sorted(store.users.by_name.items())
    facts = _moment_of(state) | {
        "keys": store.key_count,
        "expired": key_count - store.key_count,
        "leases": store.lease_count,
        "cluster_id": cluster.configuration.cluster_id,
        "first_revision": store.revision,
        "old_passwords": [
            name for name, user in users if user.passwords and name not in changes.passwords
        ],
        "no_password": [name for name, user in users if user.is_on and user.needs_no_password],
    }
    return cluster, token, facts


def _warn_if_plain(state: PastState, keys: DataKeys, setting: str) -> None:
    from raftkv.storage.encryption_keys import PLAIN

    if state.header.key_id != PLAIN and keys.newest_id == PLAIN:
        terminal.echo_warning(
            f"the backup is encrypted, but the restored data is not: see {setting}"
        )


def _report(facts: dict[str, Any], place: str, steps: list[str], target: Target) -> None:
    if target.json:
        terminal.echo_json(facts)
        return
    lines = [
        f"Restored {terminal.count_of(facts['keys'], 'key')} of revision {facts['revision']} "
        f"({facts['time']}) into {place}.",
        f"This is the new cluster {facts['cluster_id']}; its revisions continue after "
        f"{facts['first_revision']}.",
    ]
    if facts["expired"]:
        lines.append(f"Expired since then: {facts['expired']} (see --keep-ttl).")
    if facts["leases"]:
        lines.append(
            f"Leases: {facts['leases']}. Each ends after the time it had left, or is renewed."
        )
    lines.append("Users are as they were: a password or permission revoked since then works again.")
    for title, names in (("Old passwords", "old_passwords"), ("No password", "no_password")):
        if facts[names]:
            shown = ", ".join(map(terminal.printable, facts[names][:_USERS_SHOWN]))
            lines.append(f"  {title}: {shown}{', ...' if len(facts[names]) > _USERS_SHOWN else ''}")
    lines.append("  To set one, restore with --new-password USER=FILE, or use ACL SETUSER later.")
    lines.append("Stop the old cluster before clients use this one.")
    click.echo("\n".join([*lines, *steps]))


def _moment_of(state: PastState) -> dict[str, Any]:
    from raftkv.backup.moments import format_time

    return {"revision": state.revision, "time": format_time(state.time_ms)}


# ------------------------------------------------------------ keys into a running cluster


def _copy_keys(
    load: Callable[[], PastState], patterns: Sequence[str], database: int | None, target: Target,
    *, keeps_ttls: bool, replaces: bool,
) -> None:  # fmt: skip
    from raftkv.cli.migrate.backup_keys import BackupKeys
    from raftkv.cli.migrate.databases import open_clients
    from raftkv.cli.migrate.progress import shown_progress
    from raftkv.cli.migrate.redis_importer import RedisImporter
    from raftkv.kv.algorithms.glob_match import compile_pattern

    try:
        matchers = [compile_pattern(os.fsencode(pattern)) for pattern in patterns]
    except CommandError as error:
        raise click.BadParameter(str(error).removeprefix("ERR "), param_hint="--keys") from None
    with contextlib.ExitStack() as stack:
        with _nothing_restored():
            clients = open_clients(target, stack, exactly_once=True)
            ask_time = partial(clients(0).execute, "TIME")
            # Fail before the backup is read if the cluster cannot be used.
            ask_time()
            state = load()
            seconds, microseconds = ask_time()
            now_ms = int(seconds) * 1000 + int(microseconds) // 1000
            keys = BackupKeys(state, matchers, database, now_ms=now_ms, keeps_ttls=keeps_ttls)
        facts = _moment_of(state)
        moment = f"revision {facts['revision']} ({facts['time']})"
        if not keys.total + keys.expired + keys.leased:
            raise RaftKvError(f"no key of {moment} matches {' or '.join(patterns)}")
        show = stack.enter_context(shown_progress("restore", keys.total, as_bytes=False))
        importer = RedisImporter(
            clients, keys, keep_existing=not replaces, progress=lambda _offset, done: show(done)
        )
        try:
            importer.run()
        except (RaftKvError, KeyboardInterrupt) as error:
            is_unknown = isinstance(error, IndefiniteError | KeyboardInterrupt)
            done = f"keys known to be copied: {importer.counts.keys}"
            raise (IndefiniteError if is_unknown else RaftKvError)(
                f"{str(error) or 'interrupted'}\n{done}; the command can be repeated"
            ) from None
    counts = importer.counts
    facts |= {
        "copied": counts.keys, "kept": counts.kept, "expired": counts.expired + keys.expired,
        "leased": keys.leased, "left_out": dict(keys.left_out.keys),
    }  # fmt: skip
    _report_copied(facts, moment, target)
    for line in keys.left_out.lines():
        click.echo(f"{click.style('left out:', fg='yellow')} {line}", err=True)
    if keys.left_out.is_incomplete:
        raise SystemExit(terminal.EXIT_FAILED)


def _report_copied(facts: dict[str, Any], moment: str, target: Target) -> None:
    if target.json:
        terminal.echo_json(facts)
        return
    click.echo(f"Copied {terminal.count_of(facts['copied'], 'key')} of {moment}.")
    for name, text in (
        ("kept", "Not copied because they exist: {} (see --replace)."),
        ("expired", "Expired since then: {} (see --keep-ttl)."),
        ("leased", "Not copied because they belong to leases: {}."),
    ):
        if facts[name]:
            click.echo(text.format(facts[name]))
