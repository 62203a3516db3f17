"""`raftkv gateway`: runs the gateway in the foreground until it is stopped.

During a restart, clients wait for everything that this module imports. So what they do not need is
imported where it is used, and by `_load_the_rest` soon after the start.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import importlib
import json
import logging
import os
import signal
import socket
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import TYPE_CHECKING

import click

from raftkv.cli import terminal
from raftkv.cli.options import Target, target_options
from raftkv.cli.quantities import SIZE
from raftkv.config.addresses import split_address, with_any_host
from raftkv.config.defaults import READ_AHEAD_BYTES_MAX
from raftkv.gateway import handover, previous_release, restart
from raftkv.gateway.activation import address_of, passed_sockets
from raftkv.gateway.password import PasswordFile
from raftkv.gateway.resume.saved_state import VERSION
from raftkv.gateway.server import CLIENTS_MAX_DEFAULT, Gateway, LoggingObserver
from raftkv.supervision.systemd import Notifier
from raftkv.system.malloc import trim_heap
from raftkv.transport.fd_limit import clients_possible

if TYPE_CHECKING:
    from raftkv.client.tls import Tls
    from raftkv.gateway.tls import ListenerTls

# How long inherited clients have the process to themselves.
_SETTLE_S = 1.0
_RELOAD_S = 5.0
_READINESS_S = 0.1
_TRIM_S = 5.0

_log = logging.getLogger("raftkv.gateway")


class _Formatter(logging.Formatter):
    """Formats a log record as one line of text or JSON, even if it quotes a node's reply."""

    def __init__(self, *, as_json: bool) -> None:
        super().__init__()
        self._as_json = as_json

    def format(self, record: logging.LogRecord) -> str:
        fields = {
            "time": self.formatTime(record, "%Y-%m-%dT%H:%M:%S%z"),
            "level": record.levelname.lower(),
            "message": super().format(record),
        }
        if self._as_json:
            return json.dumps(fields)
        return terminal.printable_text(" ".join(fields.values()))


@click.command()
@click.option(
    "--listen", default="127.0.0.1:6379", show_default=True, metavar="HOST:PORT|PATH",
    help="Address to listen on; a value with a slash is a Unix socket path. Sockets from "
    "systemd take its place.",
)  # fmt: skip
@click.option(
    "--resume/--no-resume", default=True,
    help="Keep connections open through a failover, and execute each request once (the default), "
    "or only relay bytes.",
)  # fmt: skip
@click.option("--listen-cert", metavar="FILE", help="Serve TLS with this certificate.")
@click.option("--listen-key", metavar="FILE", help="Private key for --listen-cert.")
@click.option("--listen-ca", metavar="FILE", help="Require client certificates from these CAs.")
@click.option(
    "--read-ahead", metavar="SIZE", type=SIZE,
    help="Keep this much of a pipeline whose client reads no replies until it has sent all "
    "(256mb).",
)  # fmt: skip
@click.option(
    "--tls-curve", metavar="NAME",
    help="The key exchange with the nodes, such as X25519, in place of OpenSSL's choice.",
)  # fmt: skip
@click.option(
    "--redis", envvar="RAFTKV_REDIS", metavar="URL",
    help="During a live move, relay clients to this Redis whenever it serves them.",
)  # fmt: skip
@click.option(
    "--metrics", metavar="[HOST:]PORT",
    help="Serve /metrics, /livez and /readyz here. Without a host, answer only this machine and "
    "private networks.",
)  # fmt: skip
@click.option(
    restart.CHECK_OPTION, "state_version", type=int, metavar="VERSION",
    help="Used by SIGUSR2: only check the options, the login, and that this release can read "
    "clients' state of this version.",
)  # fmt: skip
@target_options
def gateway(
    target: Target, listen: str, resume: bool, listen_cert: str | None, listen_key: str | None,
    listen_ca: str | None, read_ahead: int | None, tls_curve: str | None, metrics: str | None,
    redis: str | None, state_version: int | None,
) -> None:  # fmt: skip
    """Give Redis clients one address that survives the loss of any node.

    Run it on the application's machine. The login and TLS options are the gateway's own: clients
    log in themselves.

    A connection continues on the next leader, and a request waits up to --deadline (here 30 s by
    default) for one. TLS ends at the gateway.

    With --no-resume, each connection is relayed to one node, preferably the leader, and closes with
    that node, so a failover can lose a popped job or repeat a write. A new connection waits up to
    --deadline (10 s) for a node. TLS passes through. The nodes need writes.on_follower = "proxy".

    SIGUSR2 restarts the gateway in place, as the release that is installed by then. On Linux, a
    resuming gateway keeps its connections without TLS open.
    """
    try:
        tls = target.tls()
        if tls_curve is not None:
            if not (resume and tls):
                raise click.UsageError("--tls-curve needs resuming, and TLS to the nodes.")
            tls = tls.with_curve(tls_curve)
        certificate = _certificate(listen_cert, listen_key, listen_ca, resume=resume)
        sockets, parcels, are_own = passed_sockets(os.environ)
        server = Gateway(
            target.addresses,
            listen,
            login=target.login(),
            tls=tls,
            cluster_id=target.cluster_id,
            hold_s=None if resume and not _is_given("deadline") else target.deadline_s,
            # Each client takes two descriptors.
            clients_max=min(CLIENTS_MAX_DEFAULT, clients_possible() // 2),
            resume=resume,
            listen_tls=(lambda: certificate.context) if certificate else None,
            read_ahead_bytes_max=_read_ahead_bytes(read_ahead, resume=resume),
            sockets=sockets,
            owns_sockets=are_own,
            redis=None if redis is None else _redis_of(redis),
        )
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    names_mode = _is_given("resume")
    is_check = state_version is not None
    if tls and previous_release.asks_as_plain_gateway(is_check=is_check, names_mode=names_mode):
        raise click.UsageError(
            "the gateway would now resume, and no longer pass its clients' TLS through. Start it "
            "anew with --no-resume, or with --resume and either --listen-cert or plain clients."
        )
    if resume and tls and not certificate and server.is_exposed:
        listen = ", ".join(map(address_of, sockets)) or listen
        raise click.UsageError(
            f"The nodes use TLS, but clients would send passwords and data to {listen} in plain "
            "text. Give --listen-cert and --listen-key, listen on loopback or a Unix socket, or "
            "pass the clients' TLS through with --no-resume."
        )
    if resume and (redis or "").startswith("rediss:") and not certificate and server.is_exposed:
        raise click.UsageError(
            "Redis uses TLS, but clients would send passwords and data in plain text. Give "
            "--listen-cert and --listen-key, or listen on loopback or a Unix socket."
        )
    if metrics is not None:
        try:
            split_address(with_any_host(metrics))
        except ValueError:
            message = f"--metrics must be PORT or HOST:PORT, got {metrics!r}."
            raise click.UsageError(message) from None
    handler = logging.StreamHandler()
    handler.setFormatter(_Formatter(as_json=target.json))
    logging.basicConfig(level=logging.INFO, handlers=[handler])
    import uvloop  # Not installed on Windows, where the help must still load.

    if state_version is not None:
        _check_restart(server, state_version, metrics)
        return
    password = PasswordFile(target.password_file, server) if target.password_file else None
    service = _GatewayService(
        server, certificate, password, resume=resume, as_json=target.json,
        next_options=() if names_mode else previous_release.OPTIONS_TO_RESUME,
    )  # fmt: skip
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(service.run(metrics, parcels))


def _redis_of(url: str) -> tuple[str, Tls | None]:
    from raftkv.migrate.redis_source import parse_address

    address = parse_address(url, terminal.echo_warning)
    return address.place, address.tls()


def _check_restart(server: Gateway, state_version: int, metrics: str | None) -> None:
    """Raise unless this program could take over from a gateway with the same options."""
    if state_version != VERSION:
        raise click.UsageError(f"this release cannot read a state of version {state_version}.")
    _load_the_rest(metrics)
    if problem := asyncio.run(server.try_login(has_leader=restart.caller_has_leader(os.environ))):
        raise click.ClickException(f"it cannot serve clients: {terminal.printable_text(problem)}")


def _load_the_rest(metrics: str | None) -> None:
    """Import what a running gateway may need, before another release replaces the files."""
    importlib.import_module("raftkv.kv.catalog.key_specs")
    if metrics is not None:
        importlib.import_module("raftkv.cli.gateway_port")
        importlib.import_module("raftkv.observe.prometheus_metrics")


async def _load_later(metrics: str | None) -> None:
    await asyncio.sleep(_SETTLE_S)
    try:
        await asyncio.to_thread(_load_the_rest, metrics)  # The event loop goes on serving.
    except ImportError as error:
        _log.error("the installed program is incomplete: %s", error)


async def _keep_trimming() -> None:
    """Return the memory that a burst of large requests or replies has left in the heap."""
    while True:
        await asyncio.sleep(_TRIM_S)
        trim_heap()


def _inherited(parcels: list[socket.socket]) -> handover.Handover:
    """Return the clients of the previous process. Only one parcel can still hold any."""
    found = [one for one in map(handover.unpack, parcels) if not one.is_empty]
    for one in found[1:]:
        one.close()
    return found[0] if found else handover.Handover()


def _is_given(option: str) -> bool:
    """Whether an option was given, before or after the subcommand."""
    context = click.get_current_context()
    is_default = context.get_parameter_source(option) is click.core.ParameterSource.DEFAULT
    return not is_default or option in (context.find_root().obj or {})


def _read_ahead_bytes(size: int | None, *, resume: bool) -> int:
    if size is None:
        return READ_AHEAD_BYTES_MAX
    if not resume:
        raise click.UsageError("--no-resume takes no --read-ahead; the nodes' limit applies.")
    return size


def _now_s() -> int:
    return int(datetime.now(UTC).timestamp())


def _has_terminal() -> bool:
    with contextlib.suppress(OSError):
        os.close(os.open(os.ctermid(), os.O_RDONLY))
        return True
    return False


def _certificate(
    cert: str | None, key: str | None, ca: str | None, *, resume: bool
) -> ListenerTls | None:
    options = {"--listen-cert": cert, "--listen-key": key, "--listen-ca": ca}
    given = [name for name, path in options.items() if path is not None]
    if not given:
        return None
    if not resume:
        raise click.UsageError(f"--no-resume takes no {given[0]}; TLS passes through.")
    for name in given:
        # An unset shell variable must not turn a check off.
        if not options[name]:
            raise click.UsageError(f"{name} must name a file, got ''.")
    if not (cert and key):
        missing = [name for name in ("--listen-cert", "--listen-key") if name not in given]
        raise click.UsageError(f"{given[0]} needs {' and '.join(missing)}.")
    from raftkv.gateway.tls import ListenerTls

    return ListenerTls(cert, key, ca)


class _GatewayService:
    """Runs a gateway with its metrics port, its signals and its reports to systemd."""

    def __init__(
        self, server: Gateway, certificate: ListenerTls | None, password: PasswordFile | None,
        *, resume: bool, as_json: bool, next_options: tuple[str, ...],
    ) -> None:  # fmt: skip
        self._server = server
        self._certificate = certificate
        self._password = password
        self._reload_is_wanted = asyncio.Event()
        self._exec_is_wanted = asyncio.Event()
        if certificate is not None:
            server.listener_problem = lambda: certificate.expired(_now_s())
        self._resume = resume
        self._can_hand_over = resume and handover.IS_SUPPORTED
        self._can_keep_clients = self._can_hand_over and certificate is None
        self._as_json = as_json
        self._next_options = next_options

    async def run(self, metrics: str | None, parcels: list[socket.socket]) -> None:
        server, loop, stop = self._server, asyncio.get_running_loop(), asyncio.Event()
        for stopping in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(stopping, stop.set)
        loop.add_signal_handler(signal.SIGUSR2, self._exec_is_wanted.set)
        # Elsewhere SIGHUP means that the terminal has closed, and ends the process.
        reloads_password = self._resume and self._password and not _has_terminal()
        if self._certificate or reloads_password or os.environ.get("NOTIFY_SOCKET"):
            loop.add_signal_handler(signal.SIGHUP, lambda: self._reload(at_once=True))
        restart.accept_signals()
        async with contextlib.AsyncExitStack() as stack:
            if metrics is not None:
                from raftkv.cli.gateway_port import GatewayPort

                port = GatewayPort(metrics, server, self._certificate, LoggingObserver())
                with self._listening_on(metrics):
                    await port.start()
                stack.callback(port.close)
            server.stay_with(os.environ.get(restart.CLUSTER_VARIABLE, ""))
            with self._listening_on(server.address):
                await server.start(lambda: _inherited(parcels))
            stack.push_async_callback(server.close)
            stack.callback(asyncio.create_task(_load_later(metrics)).cancel)
            stack.callback(asyncio.create_task(_keep_trimming()).cancel)
            # After SIGUSR2, the terminal or the pipe of the first start may be long gone.
            with contextlib.suppress(OSError):
                if self._as_json:
                    terminal.echo_json({"url": server.url})
                else:
                    click.echo(f"listening on {server.url}")
            if self._resume:
                stack.callback(asyncio.create_task(self._log_readiness()).cancel)
            if self._certificate or self._password:
                stack.callback(asyncio.create_task(self._keep_reloading()).cancel)
            if self._password:
                stack.callback(asyncio.create_task(self._follow_password(self._password)).cancel)
            notifier = Notifier(os.environ, LoggingObserver())
            notifier.serving(self._state)
            endings = [asyncio.create_task(one) for one in (stop.wait(), self._await_exec())]
            await asyncio.wait(endings, return_when=asyncio.FIRST_COMPLETED)
            for task in endings:
                task.cancel()
            if stop.is_set():
                notifier.stopping()
                if self._can_hand_over and restart.has_store(os.environ):
                    self._store(await self._pack(keeps_listening=not server.owns_sockets))
                return
            _log.info("restarting")
            if self._resume and not handover.IS_SUPPORTED:
                _log.warning("closing the clients: only Linux can hand them over")
            listening = server.copy_sockets()
            parcel = await self._pack(keeps_listening=True)
            if stop.is_set():
                self._store(parcel)
                return
            try:
                restart.exec_again(
                    self._next_options, listening, parcel,
                    owns_sockets=server.owns_sockets, served_cluster=server.served_cluster,
                )  # fmt: skip
            except OSError as error:
                _log.error("the restart has failed: %s", error)
                os._exit(terminal.EXIT_FAILED)

    async def _await_exec(self) -> None:
        """Return after a SIGUSR2 at which the installed program and the password file work."""
        while True:
            await self._exec_is_wanted.wait()
            self._exec_is_wanted.clear()
            reaches_leader = self._server.reaches_leader
            if obstacle := await restart.obstacle_to_exec(self._next_options, reaches_leader):
                _log.error("not restarting, because the installed program fails: %s", obstacle)
            elif self._password and (refusal := await self._password.reload()):
                _log.error("not restarting, because of the changed password file: %s", refusal)
            else:
                return

    async def _pack(self, *, keeps_listening: bool) -> socket.socket | None:
        """Stop serving, and return a parcel with the clients and the pending returns, if any."""
        kept = await self._server.hand_over(
            keeps_clients=self._can_keep_clients,
            keeps_listening=keeps_listening,
            has_successor=self._can_hand_over,
        )
        try:
            return None if kept.is_empty else handover.pack(kept)
        except OSError as error:
            _log.error("closing the clients, which cannot be handed over: %s", error)
            return None

    def _store(self, parcel: socket.socket | None) -> None:
        """Before an exit, leave the clients with systemd if it takes them."""
        self._server.remove_path()
        if parcel is not None:
            with parcel:
                try:
                    if restart.has_store(os.environ):
                        restart.store(parcel, os.environ)
                        return
                except OSError as error:
                    _log.error("closing the clients, which systemd has not taken: %s", error)
                handover.unpack(parcel).close()

    @contextlib.contextmanager
    def _listening_on(self, address: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            # asyncio's message repeats the address.
            number = None if isinstance(error, socket.gaierror) else error.errno
            reason = os.strerror(number) if number else error.strerror or error
            failure = OSError(f"cannot listen on {address}: {reason}")
            terminal.echo_error(failure, as_json_line=self._as_json)
            in_use = error.errno == errno.EADDRINUSE
            raise SystemExit(terminal.EXIT_IN_USE if in_use else terminal.EXIT_FAILED) from None

    def _state(self) -> str:
        reason = self._server.unready_reason
        return f"not ready: {reason}" if reason else "ready"

    async def _log_readiness(self) -> None:
        """Log each change of state. `deploy.node_process` reads these lines."""
        logged = ""
        while True:
            await asyncio.sleep(_READINESS_S)
            if (state := self._state()) != logged:
                _log.info("%s", state)
                logged = state

    async def _keep_reloading(self) -> None:
        while True:
            self._reload()
            await asyncio.sleep(_RELOAD_S)

    async def _follow_password(self, password: PasswordFile) -> None:
        while True:
            await self._reload_is_wanted.wait()
            self._reload_is_wanted.clear()
            await password.reload()

    def _reload(self, *, at_once: bool = False) -> None:
        self._reload_is_wanted.set()
        if self._certificate is not None:
            self._certificate.reload(at_once=at_once)
            self._certificate.warn_of_expiry(_now_s())
