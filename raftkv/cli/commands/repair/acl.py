"""`raftkv acl`: recover access when no password works.

Requires files that only the machine's operator can read: the node's config and the peer secret. The
password never leaves this process; the node receives a salted hash and a proof that is valid for
one connection. The server side is `server.remote.acl_reset`.
"""

from __future__ import annotations

import secrets
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from raftkv.cli import terminal
from raftkv.cli.commands.nodes.node import OVERRIDES, load_file, refuse
from raftkv.config.addresses import local_address
from raftkv.errors import CommandError, ConfigError, ConnectionLostError, RaftKvError
from raftkv.system.secret_files import password_of, password_warnings, read_option_file

if TYPE_CHECKING:
    from raftkv.client._sync.connection import Connection
    from raftkv.client.tls import Tls
    from raftkv.config.schema import Config

_CONNECT_S_MAX = 5.0
# Longer than `timing.request_timeout_ms`, within which the node replies.
_REPLY_S_MAX = 10.0


@click.group()
def acl() -> None:
    """Restore access when no user can log in.

    For routine user management, use `raftkv exec ACL SETUSER`.
    """


@acl.command()
@click.argument("user", default="default")
@click.option("--config", "-c", "path", required=True, metavar="FILE",
              help="Config of the node on this machine.")  # fmt: skip
@click.option("--password-file", metavar="FILE", help="File with the new password.")
@OVERRIDES
def reset(user: str, path: str, password_file: str | None, overrides: tuple[str, ...]) -> None:
    """Give USER a new password and full permissions, on all nodes.

    Uses the peer secret (security.peer_secret_file) instead of a login. The node must be running,
    and the cluster needs a leader. USER defaults to `default`, and is created if necessary. The
    node logs the reset.
    """
    from raftkv.transport.peer_secret import load_node_secrets

    config = load_file(path, overrides).config
    try:
        known = load_node_secrets(config).known
    except ConfigError as error:
        refuse(error)
    if not any(known):
        refuse(ConfigError(["security.peer_secret_file: is required to authorize the reset"]))
    password = _read_password(password_file)
    try:
        _send_reset(config, known, user.encode("utf-8", "surrogateescape"), password)
    except RaftKvError as error:
        terminal.echo_error(error)
        raise SystemExit(terminal.exit_code_of(error)) from None
    click.echo(f"{user} has the new password and full permissions, on all nodes")


def _read_password(path: str | None) -> bytes:
    if path is not None:
        try:
            file = read_option_file("--password-file", path)
            password = password_of(file)
        except ConfigError as error:
            raise click.UsageError(error.problems[0]) from None
        for warning in password_warnings(file):
            terminal.echo_warning(warning)
    elif sys.stdin.isatty():
        typed: str = click.prompt(
            "New password", hide_input=True, confirmation_prompt=True, err=True
        )
        password = typed.encode("utf-8", "surrogateescape")
    else:
        raise click.UsageError(
            "without a terminal, give the new password with --password-file FILE."
        )
    return password


def _send_reset(config: Config, known: Sequence[bytes], user: bytes, password: bytes) -> None:
    """Send RAFT RESETUSER to the local node.

    Raises:
        ClickException: The node is unreachable.
        RaftKvError: The node rejected the reset, or the outcome is unknown.
    """
    from raftkv.client._sync.connection import open_connection
    from raftkv.kv.acl.passwords import SALT_BYTES, derive, redis_hash
    from raftkv.transport.peer_secret import reset_message, sign

    record = derive(redis_hash(password), secrets.token_bytes(SALT_BYTES))
    address, tls = _local_endpoint(config)
    try:
        connection = open_connection(address, connect_s_max=_CONNECT_S_MAX, tls=tls)
    except OSError as error:
        why = error.strerror or error
        raise click.ClickException(
            f"cannot connect to {address}: {why}; the node must be running"
        ) from None
    try:
        challenge = _exchange(connection, b"RAFT", b"RESETUSER")
        # Try each peer secret: the node may not have reloaded the file yet.
        for secret in known:
            proof = sign(secret, reset_message(challenge, user, record))
            try:
                _exchange(connection, b"RAFT", b"RESETUSER", user, record, proof)
                return
            except CommandError as error:
                if secret == known[-1] or not str(error).startswith("WRONGPASS"):
                    raise
    finally:
        connection.close()


def _local_endpoint(config: Config) -> tuple[str, Tls | None]:
    """Return the address and TLS settings for connecting to the local node."""
    if plain := config.listen.client:
        return local_address(plain), None
    from raftkv.client.tls import Tls
    from raftkv.transport.tls_certificates import client_address

    files = config.tls
    # The node's certificate is issued for the host name that clients use.
    return client_address(config), Tls(files.ca_file or None, files.cert_file, files.key_file)


def _exchange(connection: Connection, *args: bytes) -> bytes:
    """Send a request and return its reply.

    Raises:
        RaftKvError: The reply is an error or did not arrive.
    """
    from raftkv.client.protocol import encode_request
    from raftkv.client.retry_policy import ExchangeStatus

    outcome = connection.exchange(encode_request(args), 1, reply_s_max=_REPLY_S_MAX)
    if outcome.fate is not ExchangeStatus.COMPLETE:
        raise ConnectionLostError(outcome.detail)
    (reply,) = outcome.replies
    if isinstance(reply, RaftKvError):
        raise reply
    assert isinstance(reply, bytes)
    return reply
