"""The composition root: builds all components of a node, and starts and stops them in order.

On SIGTERM or SIGINT the node finishes in-flight requests, syncs, writes a sync mark and exits with
0 within five seconds, or `timing.shutdown_snapshot_ms` if it writes a snapshot. If the replica
stops itself (damaged data, failed disk, rejected identity), the node exits immediately.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import logging
import os
import random
import sys
from collections.abc import Awaitable, Callable, Iterator

from raftkv import __version__
from raftkv.admin.recovery_probes import answering_probes
from raftkv.config.join_record import JoinRecordFile
from raftkv.config.peer_secret_file import ensure_local_peer_secret
from raftkv.config.schema import Config
from raftkv.errors import (
    ConfigError,
    DamagedDataError,
    DirectoryInUseError,
    DiskFullError,
    IdentityRefusedError,
    StorageError,
)
from raftkv.kv.lua.availability import lua_problem
from raftkv.node.admin import AdminPort
from raftkv.node.busy import BusyWatch
from raftkv.node.monitor import NodeMonitor
from raftkv.node.peers import PeerRouter
from raftkv.node.signals import handled_by
from raftkv.observe.event_log import EventLog
from raftkv.observe.latencies import Timings
from raftkv.observe.logs import LogObserver, configure_logging
from raftkv.replica.event_loop import SyncWorker, SystemClock, ThreadWorker, TurnScheduler, run_jobs
from raftkv.replica.ports import Stopped, Stopwatches
from raftkv.replica.recovery import recover
from raftkv.replica.replay import EntryFailedError, report_failed_entry, skip_advice
from raftkv.replica.replica import Replica
from raftkv.replica.runtime.gc_timer import GcTimer
from raftkv.server.clients.client_eviction import clients_memory_possible
from raftkv.server.listener import ClientListener
from raftkv.storage.apply_marker import APPLYING, MARKER_NAME
from raftkv.storage.disk import RealDisk
from raftkv.storage.encryption_keys import load_data_keys
from raftkv.storage.key_report import keys_in_use
from raftkv.supervision.last_resort import LastResort, hang_limit_s
from raftkv.supervision.stall_timer import ticking
from raftkv.supervision.systemd import Notifier
from raftkv.system.malloc import limit_arenas, trim_heap
from raftkv.transport.credential_reload import RELOAD_POLL_S, CredentialReloader
from raftkv.transport.fd_limit import clients_possible
from raftkv.types.build import BUILD

EXIT_DONE = 0
EXIT_CONFIG = 2
EXIT_DAMAGED = 3
EXIT_IN_USE = 4
EXIT_INTERNAL = 6
EXIT_REFUSED = 7

# How long a thread waits for the GIL while the event loop is busy. A worker needs the GIL for a few
# microseconds, four or five times per snapshot piece and once per sync. With Python's default of 5
# ms, snapshots on a busy node took seconds longer.
_SWITCH_INTERVAL_S = 0.001
# Time limits for the phases of a shutdown before its snapshot, at most five seconds in total.
_TRANSFER_S = 1.0
_DRAIN_S = 2.0
_SETTLE_S = 1.0
# Before those: the limits for a last look at the files, and for their repair.
_CHECK_S = 0.5
_REPAIR_S = 60.0


def run(config: Config, path: str | None = None) -> int:
    """Run a node until it receives a stop signal or stops itself.

    Args:
        config: Its settings.
        path: The file that they came from, if any. The join record is kept beside it.

    Returns:
        The process exit code, as listed in docs/reference/cli.md.
    """
    limit_arenas()
    logger = configure_logging(config.log.level, config.log.format)
    sys.setswitchinterval(_SWITCH_INTERVAL_S)
    code = EXIT_INTERNAL
    try:
        with _without_system_certificates(), asyncio.Runner(loop_factory=_loop_factory()) as runner:
            journal = EventLog(SystemClock().wall_ms)
            node = Node(config, LogObserver(logger, journal=journal), journal, path)
            code = runner.run(node.run())
    except Exception:
        # A bug, or too little memory to close the loop. Durable data is unaffected. `code` is the
        # node's exit code if it had already stopped, and `EXIT_INTERNAL` otherwise.
        logger.critical("internal_error", exc_info=True)
    APPLYING.close()
    return code


@contextlib.contextmanager
def _without_system_certificates() -> Iterator[None]:
    """Prevent the system's CA certificates from being loaded inside the block.

    On import, aiohttp loads them twice for HTTP clients, which a node never uses. That holds the
    GIL for 45 ms while the node is already serving. A node trusts only the CAs in its config. Enter
    this before starting other threads, which could read the environment as it changes.
    """
    names = ("SSL_CERT_FILE", "SSL_CERT_DIR")
    before = {name: os.environ[name] for name in names if name in os.environ}
    os.environ.update(dict.fromkeys(names, os.devnull))
    try:
        yield
    finally:
        for name in names:
            os.environ.pop(name, None)
        os.environ.update(before)


async def _open(key: str, address: str, start: Callable[[], Awaitable[None]]) -> None:
    """Open a listening socket, adding the setting and the address to any error."""
    try:
        await start()
    except OSError as error:
        raise OSError(error.errno, f"{key} = {address}: {error.strerror or error}") from error


def _print_exit_reason(text: str) -> None:
    """Flush the log, then print the reason for exiting to standard error."""
    for handler in logging.getLogger().handlers:
        handler.flush()
    sys.stderr.write(f"raftkv: {text}\n")


def _loop_factory() -> type[asyncio.AbstractEventLoop] | None:
    if sys.platform == "win32":
        return None
    import uvloop

    return uvloop.new_event_loop  # type: ignore[return-value]


class _EventCompletion:
    """A `Completion` that only sets an event, on success or failure."""

    def __init__(self, done: asyncio.Event) -> None:
        self._done = done

    def resolve(self, _results: object) -> None:
        self._done.set()

    def fail(self, _failure: object) -> None:
        self._done.set()


class Node:
    """A node's components and their lifecycle."""

    def __init__(
        self, config: Config, observer: LogObserver, journal: EventLog, path: str | None = None
    ) -> None:
        self._config = config
        self._config_path = path
        self._clock = SystemClock()
        self._observer = observer
        self._journal = journal
        self._notifier = Notifier(os.environ, observer)
        self._draining = False
        self._ended = asyncio.Event()
        self._stopped: Stopped | None = None

    async def run(self) -> int:
        """Start the node, serve until it stops, and return the exit code."""
        try:
            self._disk = RealDisk(self._config.node.data_dir)
            self._disk.lock()
            self._open_marker()
            self._build()
            APPLYING.forget_previous()
        except DirectoryInUseError as error:
            return self._report(EXIT_IN_USE, "directory_in_use", error)
        except DamagedDataError as error:
            _print_exit_reason(f"{error}\n{error.advice}")
            return self._report(EXIT_DAMAGED, "damaged_data", error)
        except IdentityRefusedError as error:
            return self._report(EXIT_REFUSED, "identity_refused", error)
        except ConfigError as error:
            return self._report(EXIT_CONFIG, "config_refused", error)
        except DiskFullError as error:
            needed_mib = -(-self._config.limits.wal_segment_bytes >> 20)
            _print_exit_reason(
                f"{error}\nfree {needed_mib} MiB on that disk, then restart the node"
            )
            return self._report(EXIT_INTERNAL, "disk_failed", error)
        except StorageError as error:
            return self._report(EXIT_INTERNAL, "disk_failed", error)
        except EntryFailedError as error:
            reason = report_failed_entry(error, self._disk, self._observer)
            self._observer.event("stopped", exit_code=EXIT_INTERNAL, reason=reason)
            return EXIT_INTERNAL
        loop = asyncio.get_running_loop()
        soon = loop.call_soon_threadsafe
        last_resort = LastResort(
            lambda: hang_limit_s(
                self._config, self._notifier.watchdog_s, self.replica.store.settings
            ),
            self._observer,
            is_excused=lambda: self.replica.store.applied_index < self._interrupted_index,
            vouch=self._vouch,
        )
        busy = BusyWatch(
            self.replica.context, self.listener, self.mesh.listener, self._admin.show_busy
        )
        with (
            handled_by(
                stop=lambda: soon(self._ended.set), reload=lambda: soon(self._reload_credentials)
            ),
            ticking(loop, self.replica.context.stalls, self._monitor.meter, busy.tick),
            last_resort.watching(loop),
        ):
            return await self._serve()

    async def _serve(self) -> int:
        committed = self.replica.status().commit_index
        try:
            await self._start()
        except OSError as error:
            await self._abort()
            return self._report(EXIT_IN_USE, "address_in_use", error)
        self._notifier.serving(self._describe, lambda: self.replica.store.applied_index < committed)
        await self._ended.wait()
        self._notifier.stopping()
        if self._stopped is None:
            await self._finish_repair()
        if self._stopped is not None:
            if not self._stopped.orderly:
                try:
                    await self._abort()
                finally:
                    _print_exit_reason(self._stopped.reason)
                return self._stopped.exit_code
            _print_exit_reason(self._stopped.reason)
        await self._stop()
        return EXIT_DONE if self._stopped is None else self._stopped.exit_code

    def _report(self, code: int, event: str, error: Exception) -> int:
        self._observer.event(event, reason=str(error))
        return code

    # ------------------------------------------------------------------- build

    def _open_marker(self) -> None:
        """Name the entry that the previous process was applying when it ended, if any."""
        entry = APPLYING.open(self._disk.path(MARKER_NAME))
        self._interrupted_index = entry[0]
        if entry[0]:
            advice = skip_advice(entry, self._disk)
            self._observer.event("entry_interrupted", log_index=entry[0], advice=advice)

    def _build(self) -> None:
        config, observer = self._config, self._observer
        # Loading allocates millions of objects and creates no garbage.
        gc.disable()
        # Not `SystemRandom` itself, which would cost a system call for each batch's seed. These
        # values must be unique, but need not be unpredictable.
        source = random.Random(random.SystemRandom().getrandbits(256))
        if ensure_local_peer_secret(config):
            observer.event("peer_secret_created", path=config.security.peer_secret_file)
        self._credentials = credentials = CredentialReloader(config, observer, self._clock.wall_ms)
        self._disk.keys = load_data_keys(config.security.data_key_file)
        admin_tls = credentials.context_for("admin")
        with (
            answering_probes(config.listen.admin, admin_tls, observer, self._count_progress),
            self._notifier.recovering(self._count_progress),
        ):
            recovered = recover(
                config, self._disk, clock=self._clock, observer=observer, random=source,
                join_record=JoinRecordFile(config.node.data_dir, self._config_path),
            )  # fmt: skip
        if config.security.data_key_file:
            in_use = ",".join(keys_in_use(self._disk))
            observer.event("data_keys", newest=self._disk.keys.newest_id, in_use=in_use)
        loop = asyncio.get_running_loop()
        self._scheduler = TurnScheduler(loop, self._clock)
        collector = GcTimer(loop)
        self._background = ThreadWorker(loop, "raftkv-background", when_idle=trim_heap)
        self._checker = ThreadWorker(loop, "raftkv-check")
        timings = Timings()
        self._syncer = SyncWorker(
            loop, "raftkv-sync", others_busy=lambda: self._background.busy, took=timings.sync.count
        )
        peers = PeerRouter(config, credentials, self._scheduler, observer, source)
        self.mesh = peers.mesh
        self.replica = Replica(
            config=config,
            recovered=recovered,
            clock=self._clock,
            network=self.mesh,
            syncer=self._syncer,
            background=self._background,
            checker=self._checker,
            device=self._disk,
            observer=observer,
            random=source,
            wake=self._scheduler.wake,
            on_stop=self._replica_stopped,
            on_configuration=peers.configuration_changed,
            collector=collector,
            stopwatches=Stopwatches(timings.write, timings.read, timings.commit, timings.apply),
        )
        if not recovered.core.is_witness:
            self.replica.cluster.fitness.report("lua", lua_problem())
        self._monitor = NodeMonitor(
            self.replica,
            collector=collector,
            background=self._background,
            timings=timings,
            links=peers.links,
            is_draining=lambda: self._draining,
        )
        self._build_listener(timings, peers.client_tls)
        self._admin = AdminPort(
            config,
            replica=self.replica,
            mesh=self.mesh,
            clients=self.listener,
            credentials=credentials,
            health=self._monitor.health,
            timings=timings,
            journal=self._journal,
            observer=observer,
            links=peers.links,
            is_draining=lambda: self._draining,
            failure=self._failure,
        )
        peers.attach(self.replica, self.listener, self._admin)

    def _build_listener(self, timings: Timings, client_tls: str) -> None:
        config, observer = self._config, self._observer
        self.listener = ClientListener(
            self.replica,
            self.mesh,
            config,
            self._clock,
            observer,
            write_times=timings.write,
            tls=self._credentials.context_for("clients"),
        )
        if not config.security.peer_secret_file:
            self.listener.forbid_passwords()
        statistics = self.listener.service.statistics
        self.replica.context.demand.client_input = lambda: statistics.bytes_received
        self.listener.service.log_level.on_change = observer.set_level
        self.listener.service.leader_tracker.addresses.learn(
            config.node.id, client_tls, is_plain=bool(config.listen.client)
        )
        clients = self.listener.service.clients
        if clients.memory.bytes_max:
            share = clients_memory_possible(self._monitor.memory_limits.smallest_bytes())
            clients.memory.bytes_max = min(clients.memory.bytes_max, share)
        possible = clients.clients_possible = clients_possible()
        if possible < config.limits.clients_max:
            reason = "the file descriptor limit is too low (LimitNOFILE, ulimit -Hn)"
            observer.event("clients_limited", possible=possible, reason=reason)

    def _count_progress(self) -> int:
        """Return a number that changes while recovery advances, or repeats an interrupted entry."""
        APPLYING.save()
        index = APPLYING.entry[0]
        if 0 < index == self._interrupted_index:
            return -self._clock.now_ms()
        return self._disk.read_count + index

    def _vouch(self) -> None:
        self._notifier.vouch()
        self._admin.answer_probes()

    def _describe(self) -> str:
        """Return the line that `systemctl status` shows."""
        from raftkv.admin.server import unready_reasons

        status = self.replica.status()
        if reasons := unready_reasons(
            status,
            draining=False,
            allow_witness=True,
            awaited=self.mesh.awaited,
            tls_outage=self._credentials.outage(),
        ):
            return f"not ready: {'; '.join(reasons)}"
        role = "leader" if self.replica.is_leader else f"follower of {status.leader_id}"
        return "; ".join((role, *status.warnings))

    def _failure(self) -> str:
        return self._stopped.reason if self._stopped is not None else ""

    # --------------------------------------------------------------- callbacks

    def _replica_stopped(self, stopped: Stopped) -> None:
        self._stopped = stopped
        self._ended.set()

    def _on_uncaught(self, _loop: asyncio.AbstractEventLoop, context: dict[str, object]) -> None:
        """Log an exception that reached the event loop; the replica handles its own errors."""
        self._observer.event(
            "unexpected_error",
            message=context.get("message", ""),
            error=repr(context.get("exception", "")),
        )

    # ------------------------------------------------------------ start and stop

    async def _start(self) -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(self._on_uncaught)
        listen = self._config.listen
        await _open("listen.peer", listen.peer, self.mesh.start)
        await _open("listen.client", listen.client, self.listener.start)
        await _open("listen.client_tls", listen.client_tls, self.listener.start_encrypted)
        await _open("listen.admin", listen.admin, self._admin.listener.bind)
        loop.call_soon(self._tick)
        # Start before the first replica turn, whose garbage collection would scan everything
        # just loaded.
        self._monitor.start()
        self._scheduler.start(self.replica)
        server = await self._admin.build_server()
        await _open("listen.admin", listen.admin, lambda: self._admin.serve(server))
        self._monitor.full_collector.start()
        self._observer.event(
            "started",
            version=__version__,
            node=self._config.node.id,
            client=self._config.listen.client,
            client_tls=self._config.listen.client_tls,
            peer=self._config.listen.peer,
            admin=self._config.listen.admin,
            build=BUILD,
        )

    def _tick(self) -> None:
        """Poll the certificates, the peer secret, the pin and the join record for changes."""
        self._reload_credentials(at_once=False)
        asyncio.get_running_loop().call_later(RELOAD_POLL_S, self._tick)

    def _reload_credentials(self, *, at_once: bool = True) -> None:
        self._credentials.poll(at_once=at_once)
        self.replica.warnings.report("certificate", self._credentials.warning)
        self.replica.cluster.founding.update()

    async def _finish_repair(self) -> None:
        """Look for missing files, and wait for their repair: the memory is about to be lost."""
        files, loop = self.replica.files, asyncio.get_running_loop()

        async def wait_while(condition: Callable[[], bool], limit_s: float) -> None:
            end_s = loop.time() + limit_s
            while condition() and not self._ended.is_set() and loop.time() < end_s:
                await asyncio.sleep(0.002)

        self._ended.clear()
        if not files.is_active:
            checks = files.scrubber.quick_checks
            files.scrubber.cancel()
            files.scrubber.turn(self._clock.now_ms())
            await wait_while(lambda: files.scrubber.quick_checks == checks, _CHECK_S)
        if files.is_active:
            self._notifier.extend_stop(2 * _REPAIR_S)
            await wait_while(lambda: files.is_active, _REPAIR_S)
        if files.is_active:
            self.replica.context.fail(files.failure("the node was stopped"))

    async def _stop(self) -> None:
        """Finish in-flight requests, make everything durable, and close all connections."""
        self._draining = True
        self._ended.clear()
        begun_s = asyncio.get_running_loop().time()
        self._observer.event("stopping")
        await self._transfer_leadership()
        await self.listener.drain(_DRAIN_S)
        self.replica.drain()
        await self._until_settled()
        self.replica.log.durability.mark()
        await self._until_settled()
        self._scheduler.stop()
        self._monitor.stop()
        self._admin.stop_page()
        await self.mesh.stop()
        await self._admin.stop()
        self._syncer.stop()
        self._background.stop()
        self._checker.stop()
        jobs = self.replica.snapshots.at_shutdown() if self._stopped is None else None
        self.replica.close()
        if jobs is not None and (limit_ms := self._config.timing.shutdown_snapshot_ms):
            if reason := await run_jobs(jobs, begun_s + limit_ms / 1000, interrupt=self._ended):
                self._observer.event("shutdown_snapshot_abandoned", reason=reason)
            else:
                self._observer.event("shutdown_snapshot_written")
        APPLYING.close()
        self._disk.unlock()
        self._observer.event("stopped_cleanly")

    async def _transfer_leadership(self) -> None:
        """Transfer leadership before stopping, so that clients need not wait for an election."""
        if not self.replica.is_leader:
            return
        done = asyncio.Event()
        self.replica.cluster.transfer_leadership(None, _EventCompletion(done))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_TRANSFER_S):
                await done.wait()

    async def _until_settled(self) -> None:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + _SETTLE_S / 2
        while self.replica.busy and self.replica.context.stopped is None and loop.time() < deadline:
            await asyncio.sleep(0.005)

    async def _abort(self) -> None:
        """Close everything immediately, without draining or syncing."""
        self._scheduler.stop()
        self._monitor.stop()
        self._admin.stop_page()
        await self.listener.stop()
        await self.mesh.stop()
        await self._admin.stop()
