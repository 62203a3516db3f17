"""Opens the source of `raftkv export`: a cluster, a backup or a data directory."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import BinaryIO

import click

from raftkv.backup.archive import open_file
from raftkv.backup.backup_file import BackupReader
from raftkv.backup.create import create_in
from raftkv.backup.destination import Destination
from raftkv.backup.nodes import Nodes
from raftkv.backup.offline.data_dir_reader import read_data_dir
from raftkv.backup.records import BackupError, NotPermittedError
from raftkv.cli.commands.restore.command import key_file_warnings, state_loader
from raftkv.cli.target import Target, open_clients
from raftkv.cli.terminal import echo_warning
from raftkv.errors import CommandError, ConfigError, RaftKvError
from raftkv.migrate.export_formats import temporary_keys
from raftkv.migrate.exporter import Scan, State, Survey
from raftkv.seams import DataKeys
from raftkv.storage.encryption_keys import load_data_keys, option_problem


def open_cluster(
    target: Target, consistency: str | None, temporary: Callable[[], BinaryIO],
    destination: Destination, stack: contextlib.ExitStack,
) -> State | Scan:  # fmt: skip
    """Fetch a snapshot into a temporary file; or scan, if `consistency` allows or demands that."""
    clients = open_clients(target, stack, exactly_once=False)
    if consistency == "key":
        with _open_nodes(target, destination) as nodes:
            nodes.check_destination()
        return Scan(clients)
    problem = ""
    # An election may fail the first attempt. The client waits for its end, and explains an outage.
    for _ in range(2):
        with contextlib.suppress(CommandError):
            clients(0).dbsize()
        try:
            with contextlib.ExitStack() as attempt:
                state = _fetch(target, destination, attempt.enter_context(temporary()))
                stack.push(attempt.pop_all())
                return state
        except NotPermittedError:
            if consistency:
                raise
            return Scan(clients)
        except BackupError as error:
            problem = str(error)
        except OSError as error:
            problem = f"cannot write a temporary file: {error.strerror}"
            break
    if consistency:
        raise RaftKvError(problem)
    echo_warning(f"reading key by key: {problem}")
    return Scan(clients)


def _open_nodes(target: Target, destination: Destination) -> contextlib.closing[Nodes]:
    nodes = Nodes(
        target.addresses, login=target.login, tls=target.tls(), cluster_id=target.cluster_id,
        destination=destination,
    )  # fmt: skip
    return contextlib.closing(nodes)


def _fetch(target: Target, destination: Destination, file: BinaryIO) -> State:
    keys = temporary_keys()
    surveys: list[Survey] = []
    with _open_nodes(target, destination) as nodes:
        nodes.compare_clusters()
        header = create_in(nodes, file, keys, look=lambda data: surveys.append(Survey.of(data)))
    return _state_in(file, "a temporary file", keys, header.time_ms, surveys[-1])


def _state_in(
    file: BinaryIO, name: str, keys: DataKeys, time_ms: int, survey: Survey | None = None
) -> State:
    def read() -> Iterator[bytes]:
        file.seek(0)
        return BackupReader(file, name, keys).pieces()

    return State.of_snapshot(read, time_ms, survey)


def open_backup(
    source: str, at: str | None, history: int | None, keys: DataKeys, stack: contextlib.ExitStack
) -> State:
    """Open what `raftkv restore` accepts. All but a plain backup file is loaded into memory."""
    if (at, history) == (None, None) and source != "-" and os.path.isfile(source):
        file = stack.enter_context(open_file(Path(source)))
        header = BackupReader(file, source, keys).header
        for warning in key_file_warnings(source, header.key_id, keys):
            echo_warning(warning)
        return _state_in(file, source, keys, header.time_ms)
    past = state_loader(source, at, history)(keys)
    state = State.of_store(past.store, past.time_ms)
    return state._replace(wall_ms=past.wall_ms, offset_ms=past.newest_offset_ms)


def open_data_dir(directory: str, key_file: str, destination: Destination) -> State:
    """Load everything in the log of a stopped node."""
    try:
        found = read_data_dir(directory, destination.reading(load_data_keys(key_file)))
    except ConfigError as error:
        raise click.UsageError(option_problem(error)) from error
    damage = f"the directory is damaged: {found.damage}" if found.damage else ""
    return State.of_store(found.store, found.store.log_time_ms)._replace(damage=damage)
