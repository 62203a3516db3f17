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
from raftkv.cli.commands.backups.reading import (
    ALLOW_UNENCRYPTED,
    KEY_FILE,
    PathOrUrl,
    deadline_s,
    key_file_option,
)
from raftkv.cli.commands.nodes.node import OBSERVERS, OVERRIDES, WITNESSES, load_file
from raftkv.cli.options import Target, offline_if
from raftkv.cli.target import open_clients
from raftkv.config.schema import MEMBERS_MAX, split_address
from raftkv.encoding.text import count_of, printable
from raftkv.errors import CommandError, ConfigError, RaftKvError
from raftkv.kv.catalog.databases import DATABASES

if TYPE_CHECKING:
    from raftkv.backup.offline.new_cluster import NewCluster, Token
    from raftkv.backup.restore import Changes, PastState
    from raftkv.config.schema import Config
    from raftkv.migrate.backup_keys import Selection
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
        "--old-users",
        "--users-from",
    ),
    "--config": (
        "--token",
        "--wait-for-all",
        "--set",
        "--new-password",
        "--old-users",
        "--users-from",
    ),
    "--keys": ("--replace", "--db", "--into", "--prefix", "--nodes", "--host", "--port"),
    "--in-place": ("--db", "--undo-dir", "--other-cluster", "--yes", "--nodes", "--host", "--port"),
}
_TITLES: Final = {
    "--in-place": "Roll back a running cluster",
    "--keys": "Copy some keys into a running cluster",
    "--dir": "Create a cluster on this machine",
    "--config": "Create a cluster node by node",
}
_USERS_SHOWN: Final = 10
_FIRST_START_ONLY: Final = (
    "A token is only for a node's first start. If this node has already run in the restored "
    "cluster, empty this directory before you start it, or acknowledged writes may be lost."
)
_STARTS_WITH_A_MAJORITY: Final = (
    "The cluster starts with a majority of the voters. If one is restored a second time before all "
    "have run, acknowledged writes may be lost."
)
_WAITS_FOR_ALL: Final = "The first election waits until every voter has started."


class _RestoreCommand(click.Command):
    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the options under the modes that accept them."""
        rows = {one.opts[0]: one.get_help_record(ctx) for one in self.get_params(ctx)}
        names = [one.opts[0] for one in self.get_params(ctx) if isinstance(one, click.Option)]
        # The options of all commands come last, and begin with --nodes.
        shared = names[names.index("--nodes") :]
        modes = {
            title: [one for one in (mode, *_OPTIONS_OF[mode]) if one not in shared]
            for mode, title in _TITLES.items()
        }
        targets = [one for one in shared if one in _OPTIONS_OF["--keys"]]
        modes["With --in-place or --keys"] = targets
        shared = [one for one in shared if one not in targets]
        placed = set(shared).union(*modes.values())
        common = [one for one in names if one not in placed]
        for title, group in {**modes, "In every mode": common, "General options": shared}.items():
            with formatter.section(title):
                formatter.write_dl([row for one in group if (row := rows[one])])


@click.command(cls=_RestoreCommand)
@click.argument("source", type=PathOrUrl(exists=True, allow_dash=True))
@click.option("--at", metavar="TIME|REVISION",
              help="A revision, or an ISO 8601 time. [default: the newest state]")  # fmt: skip
@click.option("--history", type=click.IntRange(1), metavar="N",
              help="Which history, if the archive has several.")  # fmt: skip
@click.option("--dry-run", is_flag=True, help="Show what would be restored; write nothing.")
@click.option("--keep-ttl", is_flag=True,
              help="Give keys the time that they had left, not their deadlines.")  # fmt: skip
@key_file_option("Key file, if SOURCE is encrypted; it also encrypts the undo backup.")
@ALLOW_UNENCRYPTED
@click.option("--in-place", is_flag=True, help="Make its keys equal to those of the moment.")
@click.option("--undo-dir", metavar="DIR",
              type=click.Path(exists=True, file_okay=False, path_type=Path),
              help="Where to save the undo backup. [default: .]")  # fmt: skip
@click.option("--other-cluster", is_flag=True,
              help="Accept a backup of another cluster.")  # fmt: skip
@click.option("--yes", is_flag=True, help="Skip the confirmation.")
@click.option("--dir", "directory", metavar="DIR", type=click.Path(file_okay=False, path_type=Path),
              help="Write a new cluster for `raftkv up --dir DIR`.")  # fmt: skip
@click.option("--size", type=click.IntRange(1, MEMBERS_MAX), metavar="N",
              help="Number of nodes. [default: 3]")  # fmt: skip
@OBSERVERS
@WITNESSES
@click.option("--base-port", type=int, metavar="PORT",
              help="Client port of the first node. [default: 7001]")  # fmt: skip
@click.option("--data-key-file", default="", metavar="KEYS",
              help="Encrypt the data directories with these keys.")  # fmt: skip
@click.option("--config", "-c", "config_path", metavar="FILE",
              help="Write the data directory of one node of a new cluster.")  # fmt: skip
@OVERRIDES
@click.option("--token", metavar="TOKEN", help="The token that was printed for the first node.")
@click.option("--wait-for-all/--no-wait-for-all", default=True,
              help="Elect no leader until every voter has started. Otherwise, a node that is "
                   "restored twice can lose writes. [default: wait]")  # fmt: skip
@click.option("--new-password", "new_passwords", multiple=True, metavar="USER=FILE",
              help="Replace a user's passwords with the one in FILE; may be repeated.")  # fmt: skip
@click.option("--old-users", is_flag=True,
              help="Take the users of the moment, not the newest of SOURCE. Passwords that "
                   "were revoked since then work again.")  # fmt: skip
@click.option("--users-from", type=click.IntRange(1), metavar="N",
              help="Take the newest users of this history, if histories disagree.")  # fmt: skip
@click.option("--keys", "patterns", multiple=True, metavar="PATTERN",
              help="Copy the keys that match; may be repeated.")  # fmt: skip
@click.option("--db", "database", type=click.IntRange(0, DATABASES - 1), metavar="NUMBER",
              help="Only this database. [default: all]")  # fmt: skip
@click.option("--into", type=click.IntRange(0, DATABASES - 1), metavar="NUMBER",
              help="With --db: copy into this database.")  # fmt: skip
@click.option("--prefix", default="", help="Put this before each name.")
@click.option("--replace", is_flag=True, help="Overwrite keys that exist.")
@offline_if("directory", "config_path")
def restore(
    source: str, at: str | None, keep_ttl: bool, keys: DataKeys, directory: Path | None,
    size: int | None, base_port: int | None, data_key_file: str, config_path: str | None,
    overrides: tuple[str, ...], token: str | None, new_passwords: tuple[str, ...],
    patterns: tuple[str, ...], database: int | None, replace: bool, observers: int | None,
    witnesses: int | None, history: int | None, dry_run: bool, into: int | None, prefix: str,
    in_place: bool, undo_dir: Path | None, other_cluster: bool, yes: bool, wait_for_all: bool,
    old_users: bool, users_from: int | None, allow_unencrypted: bool, target: Target,
) -> None:  # fmt: skip
    """Restore SOURCE: a backup, an archive, a stopped node's data directory, or - for a pipe.

    With --in-place, a running cluster goes back to the moment, and loses the keys that did not
    exist then. That is not atomic, so stop all writers. It asks first, saves a backup, and prints
    the command that undoes it.

    With --dir or --config, the result is a new cluster, whose revisions are above all of the old
    one's; the directory must be empty. With --keys, some keys are copied into a running cluster.
    `raftkv backup inspect` shows the value of --at that precedes each FLUSHALL.
    """
    from raftkv.backup.destination import Destination
    from raftkv.backup.restore import Changes

    _check_options()
    if patterns and not dry_run:
        target.announce_writes()
    newest_users = not (in_place or patterns or old_users)
    load = state_loader(source, at, history, newest_users=newest_users, users_from=users_from)
    load_for_nodes = partial(load, keys)
    # Without --other-cluster, --in-place refuses another cluster anyway.
    if (patterns or other_cluster) and not allow_unencrypted:
        load_for_nodes = partial(_load_unless_exposed, load, keys, target)
    if in_place:
        from raftkv.cli.commands.restore.in_place import InPlaceOptions, restore_in_place

        options = InPlaceOptions(
            database, keys, click.get_current_context().meta[KEY_FILE], undo_dir or Path(),
            keeps_ttls=keep_ttl, allows_other_cluster=other_cluster, dry_run=dry_run, yes=yes,
            allows_unencrypted=allow_unencrypted,
        )  # fmt: skip
        if source == "-" and not (yes or dry_run):
            raise click.UsageError("With SOURCE on standard input, --in-place needs --yes.")
        restore_in_place(load_for_nodes, _moment_of, options, target)
        return
    if patterns:
        selection = _selection(patterns, database, into, prefix)
        _copy_keys(
            load_for_nodes,
            selection,
            target,
            keeps_ttls=keep_ttl,
            replaces=replace,
            dry_run=dry_run,
        )
        return

    def load_for(data_keys: DataKeys, setting: str) -> PastState:
        remedy = f"name a key file in {setting}, or give --allow-unencrypted"
        destination = Destination("the restored data", data_keys, remedy, allow_unencrypted)
        return load(destination.reading(keys))

    changes = Changes(keep_ttl, dict(map(_password_of, new_passwords)), wait_for_all)
    with _nothing_restored():
        if directory is not None:
            members = _local_members(size, observers, witnesses, base_port)
            restored = _restore_cluster(
                load_for, changes, directory, members, data_key_file, dry_run=dry_run
            )
        else:
            assert config_path is not None
            restored = _restore_node(
                load_for, changes, config_path, overrides, token, dry_run=dry_run
            )
    _report(restored.facts | {"dry_run": dry_run}, restored.place, restored.steps, target)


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
        raise click.UsageError("Give exactly one of --in-place, --dir, --config and --keys.")
    if "--data-key-file" in given and not context.params["data_key_file"]:
        # An unset shell variable must not turn encryption off.
        raise click.UsageError("--data-key-file must name a file, got ''.")
    if "--old-users" in given and "--users-from" in given:
        raise click.UsageError("Give only one of --old-users and --users-from.")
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
    from raftkv.system.secret_files import password_of, password_warnings, read_option_file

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


def state_loader(
    source: str, at: str | None, history: int | None, *, newest_users: bool = False,
    users_from: int | None = None,
) -> Callable[[DataKeys], PastState]:  # fmt: skip
    """Check the moment now; return a function that reads the state with keys, which is slow."""
    from raftkv.backup.moment_parser import other_meaning, parse_moment
    from raftkv.backup.newest_users import state_with_newest_users
    from raftkv.backup.offline.replay import NEWEST
    from raftkv.backup.records import BackupError
    from raftkv.backup.restore import state_at
    from raftkv.backup.source import open_backups

    try:
        moment = NEWEST if at is None else parse_moment(at)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--at") from None

    def load(keys: DataKeys) -> PastState:
        open_source = partial(open_backups, source, keys, deadline_s=deadline_s())
        backups = open_source(history)
        hint = other_meaning(moment)
        try:
            if newest_users:
                whole = backups if history is None else open_source()
                state = state_with_newest_users(backups, moment, whole, users_from)
            else:
                state = state_at(backups, moment)
        except BackupError as error:
            raise BackupError(f"{error}\n{hint}".rstrip()) from error
        warnings = [*filter(None, [hint]), *state.warnings]
        warnings += key_file_warnings(source, state.header.key_id, keys)
        for warning in warnings:
            terminal.echo_warning(warning)
        return state._replace(warnings=tuple(warnings))

    return load


def key_file_warnings(source: str, key_id: str, keys: DataKeys) -> list[str]:
    """Return a warning if a key file was given for a backup that is not encrypted."""
    from raftkv.storage.encryption_keys import NO_KEYS, PLAIN

    if key_id == PLAIN and keys is not NO_KEYS:
        return [f"{source} is not encrypted, so --key-file does not show that it is authentic"]
    return []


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


# Reads the state for directories with these keys, which come from the named option or setting.
_LoadFor = Callable[["DataKeys", str], "PastState"]


class _Restored(NamedTuple):
    """What to report about a new cluster: its facts, its directory, and what to do next."""

    facts: dict[str, Any]
    place: str
    steps: list[str]


def _local_members(
    size: int | None, observers: int | None, witnesses: int | None, base_port: int | None
) -> Sequence[Member]:
    from raftkv.cli.commands.local.local_cluster import NODES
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
    load: _LoadFor, changes: Changes, directory: Path, members: Sequence[Member],
    key_file: str, *, dry_run: bool,
) -> _Restored:  # fmt: skip
    from raftkv.backup.restored_files import check_empty, write_local_cluster

    keys = _keys_of("--data-key-file", key_file)
    check_empty(directory)
    state = load(keys, "--data-key-file")
    cluster, _, facts = _begin(state, members, changes, None)
    if dry_run:
        return _Restored(facts, str(directory), [])
    base_port = split_address(members[0].client)[1]
    write_local_cluster(directory, cluster, base_port=base_port, keys=keys, key_file=key_file)
    start = f"Start it with: raftkv up --dir {shlex.quote(str(directory))}"
    return _Restored(facts, str(directory), [start])


def _restore_node(
    load: _LoadFor, changes: Changes, path: str, overrides: tuple[str, ...],
    given_token: str | None, *, dry_run: bool,
) -> _Restored:  # fmt: skip
    from raftkv.backup.restored_files import check_first_restore, writing_member

    config = load_file(path, overrides).config
    if all(member.id != config.node.id for member in config.members):
        raise click.UsageError(f"{path} must list {config.node.id} among the [[members]].")
    keys = _keys_of("security.data_key_file", config.security.data_key_file)
    writing = partial(writing_member, config, keys, waits_for_all=changes.waits_for_all)
    with contextlib.nullcontext() if dry_run else writing() as write:
        state = load(keys, "security.data_key_file")
        has_password = state.store.users.is_decided
        cluster, token, facts = _begin(state, config.members, changes, given_token)
        if write:
            check_first_restore(config, facts["cluster_id"])
            write(cluster)
    if config.security.password_file and has_password and b"default" not in changes.passwords:
        terminal.echo_warning(
            "security.password_file has no effect: `default` has the passwords of the backup"
        )
    facts["token"] = str(token)
    start = [_WAITS_FOR_ALL if changes.waits_for_all else _STARTS_WITH_A_MAJORITY]
    start *= sum(member.voter for member in config.members) > 1
    if dry_run:
        step = f"To try the other nodes, and to restore each node, add:\n  --token {token}"
        return _Restored(facts, config.node.data_dir, [*start, step])
    if config.node.cluster_id and not _update_pin(path, overrides, config, facts["cluster_id"]):
        overrides += (f"node.cluster_id={facts['cluster_id']}",)
    words = ["--config", path, *(word for one in overrides for word in ("--set", one))]
    steps = [*start, f"Start it with: raftkv start {shlex.join(words)}"]
    if given_token is None and len(config.members) > 1:
        steps += [
            "For each other node, run the same command with its own config and the same backup, "
            f"and add:\n  --token {token}",
        ]
        if not changes.waits_for_all:
            steps += ["Once a majority runs, the others may instead start with empty directories."]
    if given_token is not None and not changes.waits_for_all:
        steps.insert(0, _FIRST_START_ONLY)
    return _Restored(facts, config.node.data_dir, steps)


def _update_pin(path: str, overrides: tuple[str, ...], config: Config, cluster_id: str) -> bool:
    """Replace the pin in a node's config file; warn and return False if the old one stays."""
    from raftkv.config.loader import load_config
    from raftkv.config.pins import read_pin_file, write_pin
    from raftkv.storage.identity import IDENTITY_NAME

    try:
        written = read_pin_file(path).document.get("node", {})
        usual = Path(written.get("data_dir", config.node.data_dir))
        if (usual / IDENTITY_NAME).exists() and not usual.samefile(config.node.data_dir):
            # A rehearsal must not lock the real node out of its directory.
            why = f"{path} also serves {usual}"
        else:
            if "cluster_id" in written:
                write_pin(Path(path), cluster_id)
            loaded = load_config(path, environment=os.environ, overrides=overrides)
            if loaded.config.node.cluster_id == cluster_id:
                return True
            why = "a variable or --set gives it"
    except (OSError, ValueError, RaftKvError) as error:
        why = str(error)
    terminal.echo_warning(f"node.cluster_id still names the old cluster: {why}")
    return False


def _begin(
    state: PastState, members: Sequence[Member], changes: Changes, given_token: str | None
) -> tuple[NewCluster, Token, dict[str, Any]]:
    """Make the new cluster; also return its token, and the facts to report."""
    from raftkv.backup.moments import format_time
    from raftkv.backup.offline.new_cluster import new_token, parse_token
    from raftkv.backup.restore import restored_cluster

    store, options, now_ms = state.store, changes.described(state), time.time_ns() // 1_000_000
    if given_token is None:
        source = random.SystemRandom()
        token = new_token(store, members, wall_ms=now_ms, random=source, options=options)
    else:
        token = parse_token(given_token, store, members, wall_ms=now_ms, options=options)
    key_count = store.status.key_count
    cluster = restored_cluster(state, members, token, changes)
    users = sorted(store.users.by_name.items())
    facts = _moment_of(state) | {
        "keys": store.status.key_count,
        "expired": key_count - store.status.key_count,
        "leases": store.status.lease_count,
        "cluster_id": cluster.configuration.cluster_id,
        "first_revision": store.revision,
        "users_time": format_time(state.users_ms or state.wall_ms),
        "old_passwords": [
            name for name, user in users if user.passwords and name not in changes.passwords
        ],
        "no_password": [name for name, user in users if user.is_on and user.needs_no_password],
    }
    return cluster, token, facts


def _report(facts: dict[str, Any], place: str, steps: list[str], target: Target) -> None:
    if target.json:
        terminal.echo_json(facts)
        return
    lines = [
        f"{'Would restore' if facts['dry_run'] else 'Restored'} "
        f"{count_of(facts['keys'], 'key')} of revision {facts['revision']} "
        f"({facts['time']}) into {place}.",
        f"This {'would be' if facts['dry_run'] else 'is'} the new cluster {facts['cluster_id']}; "
        f"its revisions continue after {facts['first_revision']}.",
    ]
    if facts["expired"]:
        lines.append(f"Expired since then: {facts['expired']} (see --keep-ttl).")
    if facts["leases"]:
        lines.append(
            f"Leases: {facts['leases']}. Each ends after the time it had left, or is renewed."
        )
    lines.append(
        f"Users are as of {facts['users_time']}: whatever was revoked after that works again."
    )
    for title, names in (("Old passwords", "old_passwords"), ("No password", "no_password")):
        if facts[names]:
            shown = ", ".join(map(printable, facts[names][:_USERS_SHOWN]))
            lines.append(f"  {title}: {shown}{', ...' if len(facts[names]) > _USERS_SHOWN else ''}")
    lines.append("  To set one, restore with --new-password USER=FILE, or use ACL SETUSER later.")
    if not facts["dry_run"]:
        lines += [
            "If this is a copy, as for staging or a rehearsal, the original can keep running.",
            "Only if it replaces the original cluster:",
            "  Stop the original before clients use this one.",
            "  Update the other configs and profiles that pin the original:",
            f"    raftkv pin FILE... --replace --cluster-id {facts['cluster_id']}",
        ]
    click.echo("\n".join([*lines, *steps]))


def _moment_of(state: PastState) -> dict[str, Any]:
    from raftkv.backup.moments import format_time

    return {
        "revision": state.revision,
        "time": format_time(state.wall_ms),
        "warnings": list(state.warnings),
        "unverified_from": state.unverified_from,
    }


# ------------------------------------------------------------ keys into a running cluster


def _load_unless_exposed(
    load: Callable[[DataKeys], PastState], keys: DataKeys, target: Target
) -> PastState:
    """Read the state; raise if it is encrypted, and another cluster would store it unencrypted."""
    from raftkv.backup.destination import UnencryptedCopyError, watched
    from raftkv.backup.nodes import Nodes

    encrypted: set[str] = set()
    state = load(watched(keys, encrypted.add))
    nodes = Nodes(
        target.addresses, login=target.login, tls=target.tls(), cluster_id=target.cluster_id
    )
    if encrypted and (address := nodes.unencrypted_outside(state.header.cluster_id)):
        raise UnencryptedCopyError(
            f"the source is encrypted, but {address} belongs to another cluster and does not "
            "encrypt its data; set security.data_key_file on its nodes, or give --allow-unencrypted"
        )
    return state


def _selection(
    patterns: Sequence[str], database: int | None, into: int | None, prefix: str
) -> Selection:
    from raftkv.kv.algorithms.glob_match import compile_pattern
    from raftkv.migrate.backup_keys import Selection

    if into is not None and database is None:
        raise click.UsageError("--into needs --db, or keys of several databases could collide.")
    try:
        matchers = [compile_pattern(os.fsencode(pattern)) for pattern in patterns]
    except CommandError as error:
        raise click.BadParameter(str(error).removeprefix("ERR "), param_hint="--keys") from None
    return Selection(matchers, database, into, os.fsencode(prefix))


def _copy_keys(
    load: Callable[[], PastState], selection: Selection, target: Target,
    *, keeps_ttls: bool, replaces: bool, dry_run: bool,
) -> None:  # fmt: skip
    from raftkv.cli.commands.restore.keys import copy, preview, report, with_present_clock
    from raftkv.migrate.backup_keys import BackupKeys

    with contextlib.ExitStack() as stack:
        with _nothing_restored():
            clients = open_clients(target, stack, exactly_once=not dry_run)
            ask_time = partial(clients(0).execute, "TIME")
            # Fail before the backup is read if the cluster cannot be used.
            ask_time()
            state = with_present_clock(load(), clients)
            seconds, microseconds = ask_time()
            now_ms = int(seconds) * 1000 + int(microseconds) // 1000
            keys = BackupKeys(state, selection, now_ms=now_ms, keeps_ttls=keeps_ttls)
        facts = _moment_of(state) | {"dry_run": dry_run}
        if not keys.total and not any(keys.outcomes.values()):
            where = "" if selection.database is None else f" in database {selection.database}"
            raise RaftKvError(
                f"no key of revision {facts['revision']} ({facts['time']}) matches --keys{where}"
            )
        (preview if dry_run else copy)(clients, keys, replaces=replaces)
    report(keys, facts, as_json=target.json)
    if keys.left_out.is_incomplete:
        raise SystemExit(terminal.EXIT_FAILED)
