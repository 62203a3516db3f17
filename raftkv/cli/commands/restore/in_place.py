"""`raftkv restore --in-place`: the order of its steps. `raftkv.migrate.in_place` does the work.

Invariants: no key changes before a backup is verified and the undo is printed; the writes are
planned from that very backup, and change only what it holds; success means that a snapshot from
after the last write matched.
"""

from __future__ import annotations

import contextlib
import os
import signal
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NamedTuple

from raftkv.backup.create import create_file, create_in
from raftkv.backup.destination import Destination
from raftkv.backup.nodes import Nodes
from raftkv.backup.restore import PastState
from raftkv.cli.commands.backups.reading import KEY_FILE_REMEDY, header_fields, summary
from raftkv.cli.commands.restore.in_place_report import InPlaceReport
from raftkv.cli.commands.restore.undo import new_backup_path, undo_command
from raftkv.cli.target import Target, open_clients
from raftkv.cli.transfers import counted, file_errors, shown_progress
from raftkv.errors import IndefiniteError, RaftKvError
from raftkv.kv.catalog.opcodes import DATABASE_FULL
from raftkv.migrate.compare.values import quoted
from raftkv.migrate.export_formats import temporary_keys
from raftkv.migrate.in_place.differences import Differences, PastKeys
from raftkv.migrate.in_place.markers import Marker
from raftkv.migrate.in_place.snapshots import ClusterSnapshot
from raftkv.migrate.in_place.writer import PlanWriter, remove_markers
from raftkv.migrate.redis_records import Clients
from raftkv.seams import DataKeys

_UNCHANGED: Final = "this run has changed nothing"
_UNFINISHED: Final = "the restore is unfinished: run the same command again, or undo it"
_TEMPORARY: Final = "a temporary snapshot in TMPDIR"


class InPlaceOptions(NamedTuple):
    """The command's options; `keys` are those in `key_file`."""

    database: int | None
    keys: DataKeys
    key_file: str | None
    undo_dir: Path
    keeps_ttls: bool
    allows_other_cluster: bool
    allows_unencrypted: bool
    dry_run: bool
    yes: bool


def restore_in_place(
    load: Callable[[], PastState], facts_of: Callable[[PastState], dict[str, Any]],
    options: InPlaceOptions, target: Target,
) -> None:  # fmt: skip
    """Make the cluster's keys equal to those of the loaded state, or raise `RaftKvError`."""
    with contextlib.ExitStack() as stack:
        handler = signal.signal(signal.SIGTERM, signal.default_int_handler)
        stack.callback(signal.signal, signal.SIGTERM, handler)
        # Fail before the source is read if the cluster cannot be used.
        _time_ms(open_clients(target, stack, exactly_once=False))
        with _failing_with(_UNCHANGED):
            _check_paths(options)
            with _open_nodes(target, options) as nodes:
                nodes.check_destination()
            state = load()
            facts = facts_of(state) | {"db": options.database, "dry_run": options.dry_run}
            run = _InPlaceRun(
                state, options, target, InPlaceReport(facts, as_json=target.json), stack
            )
            cluster, plan = run.preview()
        if options.dry_run:
            return
        if plan.differs:
            indexes = " and the search indexes" if plan.indexes else ""
            action = f"Change {counted(plan.count, 'key')}{indexes} of"
            target.confirm(action, "Nothing was changed.", yes=options.yes, reads_pipe=True)
            run.restore(plan.count)
        else:
            run.finish_unchanged(cluster, plan)


class _InPlaceRun:
    """One run of the command; `preview` comes first."""

    _clients: Clients

    def __init__(
        self, state: PastState, options: InPlaceOptions, target: Target, report: InPlaceReport,
        stack: contextlib.ExitStack,
    ) -> None:  # fmt: skip
        self._state = state
        self._options = options
        self._target = target
        self._report = report
        self._stack = stack
        self._past = PastKeys(state, options.database, keeps_ttls=options.keeps_ttls)
        # The marker of an earlier run of the same restore.
        self._first_run: Marker | None = None
        self._is_partly_restored = False

    def preview(self) -> tuple[ClusterSnapshot, Differences]:
        """Print what would change now."""
        with self._snapshot() as cluster:
            self._pin(cluster.header.cluster_id)
            plan = self._plan(cluster)
        self._note_unfinished(cluster)
        if self._past.is_partly_restored:
            self._report.warn(
                "the source is partly restored: a restore was unfinished at that moment"
            )
        if self._options.database is None and (names := self._past.changed_libraries(cluster)):
            shown = ", ".join(map(quoted, names))
            self._report.warn(f"function libraries have changed, and are not restored: {shown}")
        with self._nodes() as nodes:
            blocked = nodes.count_blocked_clients() if plan.count else 0
        self._report.plan(plan, self._past.expired, blocked_clients=blocked)
        return cluster, plan

    def finish_unchanged(self, cluster: ClusterSnapshot, found: Differences) -> None:
        """End without a backup; an earlier run may have been killed after its last write."""
        self._report.result(found, has_written=False)
        if self._first_run:
            self._report.undo(self._first_run, self._target)
        remove_markers(self._clients, cluster, self._options.database)

    def restore(self, announced: int) -> None:
        """Take the backup, write, and compare."""
        with _failing_with(_UNCHANGED):
            before, plan, marker = self._back_up()
            if plan.count > announced:
                self._report.warn(f"now {plan.count:,} keys differ; is a writer still running?")
            self._report.undo(marker, self._target)
            writer = PlanWriter(self._clients, self._past, plan, before)
            key = marker.stored_key(before.caches.rules)
            if not writer.mark(key, marker.value) and marker not in before.markers.values():
                self._report.warn(
                    "the cluster is too full to record the undo command: keep it, because a second "
                    "run may name a backup of the partly restored state instead"
                )
        try:
            with _failing_with(_UNFINISHED, is_writing=True):
                with shown_progress("restore", plan.count, as_bytes=False) as show:
                    writer.run(show)
                self._verify(before, writer)
        finally:
            self._report.undo(marker, self._target)

    def _pin(self, cluster_id: str) -> None:
        """Check the cluster against the source, and talk to no other from now on."""
        origin = self._state.header.cluster_id
        if origin != cluster_id and not self._options.allows_other_cluster:
            raise RaftKvError(
                f"the source is a backup of cluster {origin}, but this is cluster {cluster_id}; "
                "if that is intended, add --other-cluster"
            )
        self._target = replace(self._target, cluster_id=cluster_id)
        is_writing = not self._options.dry_run
        self._clients = open_clients(self._target, self._stack, exactly_once=is_writing)

    def _plan(self, cluster: ClusterSnapshot) -> Differences:
        for name, one in cluster.indexes.items():
            if one.dropped_at is not None and not self._options.database:
                raise RaftKvError(
                    f"FT.DROPINDEX DD is still deleting the documents of {quoted(name)}; "
                    "wait until FT._LIST no longer shows it"
                )
        self._past.advance(_time_ms(self._clients), cluster.header)
        is_continued = any(map(self._is_own, cluster.markers.values()))
        self._past.progress.resume(cluster.progress if is_continued else {})
        return self._past.compare(cluster)

    def _is_own(self, marker: Marker) -> bool:
        return (marker.database, marker.revision) == (self._options.database, self._state.revision)

    def _note_unfinished(self, cluster: ClusterSnapshot) -> None:
        database = self._options.database
        for marker in sorted(cluster.markers.values(), key=lambda one: one.time):
            if not marker.overlaps(database):
                continue
            self._is_partly_restored = True
            if self._is_own(marker):
                self._first_run = marker
                advice = f"this run continues it, and the undo is still {marker.file}"
            else:
                advice = f"for the state before it, use `{undo_command(marker, self._target)}`"
            if not os.path.isfile(marker.file):
                advice += "; that file is not on this machine, or has been moved"
            self._report.warn(
                f"the cluster is partly restored: a restore to revision {marker.revision} began at "
                f"{marker.time} and did not finish; {advice}"
            )

    def _back_up(self) -> tuple[ClusterSnapshot, Differences, Marker]:
        """Save the present state, plan from the saved file, and choose the undo."""
        options, is_partial = self._options, self._is_partly_restored
        path = new_backup_path(options.undo_dir, is_partly_restored=is_partial)
        with self._nodes() as nodes:
            create_file(
                nodes, path, options.keys, replace=False, deadline_s=self._target.deadline_s
            )
        with file_errors(path), open(path, "rb") as file:
            saved = ClusterSnapshot(file, path, options.keys)
            plan = self._plan(saved)
        self._report.backup(path, summary(saved.header), is_partly_restored=is_partial)
        key_file = str(Path(options.key_file).absolute()) if options.key_file else ""
        time = header_fields(saved.header)["time"]
        own = Marker(options.database, self._state.revision, path, key_file, time)
        return saved, plan, self._first_run or own

    def _verify(self, before: ClusterSnapshot, writer: PlanWriter) -> None:
        with self._snapshot() as after:
            found = self._past.compare(after)
        found.excuse_evictions(before.caches, after.caches, writer.refused)
        self._report.result(found, has_written=True, left=writer.left)
        if found.differs:
            causes = [f"the cluster refused {line}" for line in writer.left_out.lines()]
            if (others := found.count - len(writer.refused)) > 0:
                causes.append(
                    f"{counted(others, 'key')} changed meanwhile; stop all writers. The next run "
                    "saves their writes in a further backup"
                )
            raise RaftKvError("\n".join(causes) or "search indexes changed meanwhile")
        remove_markers(self._clients, after, self._options.database)

    @contextlib.contextmanager
    def _snapshot(self) -> Iterator[ClusterSnapshot]:
        keys = temporary_keys()
        with file_errors(_TEMPORARY), tempfile.TemporaryFile() as file:
            with self._nodes() as nodes:
                create_in(nodes, file, keys, deadline_s=self._target.deadline_s)
            yield ClusterSnapshot(file, _TEMPORARY, keys)

    @contextlib.contextmanager
    def _nodes(self) -> Iterator[Nodes]:
        target = self._target
        with _open_nodes(target, self._options) as nodes:
            if target.cluster_id is None:
                nodes.compare_clusters()
            yield nodes
        # The only node that the user named may die.
        self._target = replace(target, addresses=tuple(nodes.addresses))


def _open_nodes(target: Target, options: InPlaceOptions) -> contextlib.closing[Nodes]:
    undo = Destination("the undo backup", options.keys, KEY_FILE_REMEDY, options.allows_unencrypted)
    nodes = Nodes(
        target.addresses, login=target.login, tls=target.tls(), cluster_id=target.cluster_id,
        destination=undo,
    )  # fmt: skip
    return contextlib.closing(nodes)


def _check_paths(options: InPlaceOptions) -> None:
    for path in (options.undo_dir, Path(options.key_file or "")):
        if not str(path.absolute()).isprintable():
            raise RaftKvError(
                f"cannot print an undo command with the path {str(path.absolute())!r}"
            )


def _time_ms(clients: Clients) -> int:
    seconds, microseconds = map(int, clients(0).execute("TIME"))
    return seconds * 1000 + microseconds // 1000


@contextlib.contextmanager
def _failing_with(consequence: str, *, is_writing: bool = False) -> Iterator[None]:
    """Add to any failure what it means for the cluster."""
    try:
        yield
    except BrokenPipeError:
        raise
    except (RaftKvError, OSError, KeyboardInterrupt) as error:
        is_unknown = is_writing and isinstance(error, IndefiniteError | KeyboardInterrupt)
        lines = [str(error) or "interrupted", consequence]
        if ": OOM " in lines[0]:
            remedy = "RAFT DBLIMIT" if DATABASE_FULL in lines[0] else "CONFIG SET maxmemory"
            lines.insert(1, f"make room first, such as with {remedy}")
        raise (IndefiniteError if is_unknown else RaftKvError)("\n".join(lines)) from None
