"""`raftkv gateway`: runs the gateway in the foreground until it is stopped."""

from __future__ import annotations

import asyncio
import errno
import json
import logging
import os
import signal
import socket

import click

from raftkv.cli import terminal
from raftkv.cli.options import Target, target_options
from raftkv.gateway.server import CLIENTS_MAX_DEFAULT, Gateway
from raftkv.transport.fd_limit import clients_possible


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
    help="Address to listen on; a value with a slash is a Unix socket path.",
)  # fmt: skip
@target_options
def gateway(target: Target, listen: str) -> None:
    """Give Redis clients one address that survives the loss of any node.

    Run it on the application's machine. Each connection is relayed to one node, preferably the
    leader, and closes with that node. A new connection waits up to --deadline for a node.

    The login and TLS options are only for finding the leader and the members: clients log in
    themselves, and their TLS passes through. The nodes need writes.on_follower = "proxy".
    """
    try:
        server = Gateway(
            target.addresses,
            listen,
            login=target.login(),
            tls=target.tls(),
            cluster_id=target.cluster_id,
            hold_s=target.deadline_s,
            # Each client takes two descriptors.
            clients_max=min(CLIENTS_MAX_DEFAULT, clients_possible() // 2),
        )
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    handler = logging.StreamHandler()
    handler.setFormatter(_Formatter(as_json=target.json))
    logging.basicConfig(level=logging.INFO, handlers=[handler])
    import uvloop  # Not installed on Windows, where the help must still load.

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(_serve(server, target))


async def _serve(server: Gateway, target: Target) -> None:
    stop = asyncio.Event()
    for stopping in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(stopping, stop.set)
    try:
        await server.start()
    except OSError as error:
        # asyncio's message repeats the address.
        number = None if isinstance(error, socket.gaierror) else error.errno
        reason = os.strerror(number) if number else error.strerror or error
        failure = OSError(f"cannot listen on {server.address}: {reason}")
        terminal.echo_error(failure, as_json_line=target.json)
        in_use = error.errno == errno.EADDRINUSE
        raise SystemExit(terminal.EXIT_IN_USE if in_use else terminal.EXIT_FAILED) from None
    try:
        if target.json:
            terminal.echo_json({"url": server.url})
        else:
            click.echo(f"listening on {server.url}")
        await stop.wait()
    finally:
        await server.close()
