"""Options that all commands share which talk to a cluster, and the way they end.

Owns `--nodes`, `--json`, `--deadline` and how to get in (`--tls`, `--cacert`, `--cert`, `--key`,
`--user`, `--password-file`), the making of the client from them, and the turning of errors into
exit codes. A command receives a `Target`.

A password is in a file, in the variable RAFTKV_PASSWORD, or typed at a prompt: others on the
machine can read the words of a command.
"""

from __future__ import annotations

import functools
import os
import re
import sys
from collections.abc import Callable
from dataclasses import asdict, dataclass, field, replace
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar

import click

from raftkv import Client
from raftkv.cli import terminal
from raftkv.client.protocol import Login, asks_for_tls, decode_text, parse_addresses, parse_login
from raftkv.client.retry_policy import DEADLINE_S_DEFAULT
from raftkv.errors import IndefiniteError, RaftKvError

if TYPE_CHECKING:
    from raftkv.client.tls import Tls

NODES_DEFAULT = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003"
# A person at a terminal should not wait for a cluster that is not there.
REACH_S_MAX = 2.0
# Where `_read_nodes` leaves what the URLs of nodes say besides: rediss://, and user and password.
_WITH_TLS = "raftkv.with_tls"
_WITH_LOGIN = "raftkv.with_login"
_PASSWORD = "RAFTKV_PASSWORD"
_NEGATIVE = re.compile(r"-(\d|\.\d|inf)", re.IGNORECASE)

Function = TypeVar("Function", bound=Callable[..., Any])


class ValueCommand(click.Command):
    """A command with keys and values among its arguments, which may be numbers such as -5."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Take what begins as a negative number does for an argument."""
        if any(_NEGATIVE.match(one) for one in args):
            ctx.ignore_unknown_options = True
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            advice = "Write -- before keys and values that begin with a hyphen."
            raise click.UsageError(f"{error.format_message()} {advice}", ctx) from error


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """How to get in: arguments of `Client` by their names."""

    tls: bool = False
    cacert: str | None = None
    cert: str | None = None
    key: str | None = None
    user: str | None = None
    password: str | None = field(default=None, repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """The cluster a command talks to, and how its results are written."""

    addresses: tuple[str, ...]
    json: bool
    deadline_s: float
    access: Access = Access()

    def open(self, *, keep_state: bool = False, exactly_once: bool = False) -> Client[bytes]:
        """Return a client of the cluster.

        Args:
            keep_state: See `Client`.
            exactly_once: For many writes. One command is not worth a session, and exit
                code 5 tells of what is lost.
        """
        try:
            return Client(
                self.addresses,
                deadline_s=self.deadline_s,
                reach_s_max=REACH_S_MAX,
                keep_state=keep_state,
                exactly_once=exactly_once,
                **asdict(self.access),
            )
        except ValueError as error:
            raise click.UsageError(str(error)) from None

    def with_login(self, user: str | None, password: str | None) -> Target:
        """Return the same cluster for this user."""
        return replace(self, access=replace(self.access, user=user, password=password))

    def tls(self) -> Tls | None:
        """Return whom a connection that is made without a client has to trust."""
        access = self.access
        if not (access.tls or access.cacert or access.cert or access.key):
            return None
        from raftkv.client.tls import Tls

        return Tls(access.cacert, access.cert, access.key)

    def login(self) -> Login | None:
        """Return who logs in on a connection that is made without a client."""
        return parse_login((), self.access.user, self.access.password)

    def show(self, value: Any) -> None:
        """Write a result."""
        if self.json:
            terminal.echo_json(value)
        else:
            terminal.echo_value(value)

    def fail(self, error: BaseException) -> NoReturn:
        """Say why a command failed and end."""
        terminal.echo_error(error, as_json_line=self.json)
        raise SystemExit(terminal.exit_code_of(error))


def _read_nodes(context: click.Context, parameter: click.Parameter, value: str) -> tuple[str, ...]:
    try:
        context.meta[_WITH_TLS] = asks_for_tls(value)
        context.meta[_WITH_LOGIN] = parse_login(value)
        return parse_addresses(value)
    except ValueError as error:
        raise click.BadParameter(str(error), context, parameter) from None


def _login(target: Target, user: str | None, path: str | None) -> tuple[str | None, str | None]:
    """Return user and password from where they are; None and None for nobody."""
    named = click.get_current_context().meta[_WITH_LOGIN]
    if path:
        from raftkv.cli.password_file import choose_password

        def log_in(password: str) -> None:
            with target.with_login(user, password).open() as client:
                client.ping()

        return user, choose_password(path, log_in)
    if password := os.environ.get(_PASSWORD):
        return user, password
    if named is not None:
        return user or decode_text(named.user), decode_text(named.password)
    if user is None:
        return None, None
    if not sys.stdin.isatty():
        raise click.UsageError(f"--user needs --password-file FILE, or {_PASSWORD}.")
    return user, click.prompt(f"Password of {user}", hide_input=True, err=True)


def _before_the_command(option: str, value: Any) -> Any:
    """Return what `raftkv --option VALUE command` says, unless the command was told itself."""
    context = click.get_current_context()
    given = context.find_root().obj or {}
    (own,) = (one for one in context.command.params if f"--{option}" in one.opts)
    source = context.get_parameter_source(own.name or "")
    if option not in given or source is click.core.ParameterSource.COMMANDLINE:
        return value
    return own.process_value(context, given[option])


def target_options(function: Function) -> Function:
    """Give a command the shared options; it receives a `Target` as `target`."""

    @click.option(
        "--nodes", "-n", envvar="RAFTKV_NODES", default=NODES_DEFAULT, callback=_read_nodes,
        metavar="HOST:PORT,...", show_default="the local cluster: 7001, 7002, 7003",
        help="Some nodes of the cluster; or set RAFTKV_NODES.",
    )  # fmt: skip
    @click.option("--json", "json_output", is_flag=True, help="Write JSON, one value per line.")
    @click.option(
        "--deadline", type=click.FloatRange(min=0.001), default=DEADLINE_S_DEFAULT,
        metavar="SECONDS", show_default=True, help="Give up after this time.",
    )  # fmt: skip
    @click.option("--tls", is_flag=True, help="Connect over TLS, as to rediss://HOST:PORT.")
    @click.option(
        "--cacert", envvar="RAFTKV_CACERT", metavar="FILE",
        help="CAs to trust instead of the system's; or set RAFTKV_CACERT.",
    )  # fmt: skip
    @click.option(
        "--cert", envvar="RAFTKV_CERT", metavar="FILE",
        help="Certificate to show; or set RAFTKV_CERT.",
    )  # fmt: skip
    @click.option(
        "--key", "key_file", envvar="RAFTKV_KEY", metavar="FILE",
        help="Its key; or set RAFTKV_KEY.",
    )  # fmt: skip
    @click.option(
        "--user", envvar="RAFTKV_USER", metavar="NAME",
        help="Who logs in; or set RAFTKV_USER.",
    )  # fmt: skip
    @click.option(
        "--password-file", envvar="RAFTKV_PASSWORD_FILE", metavar="FILE",
        help="File with the password; or set RAFTKV_PASSWORD.",
    )  # fmt: skip
    @functools.wraps(function)
    def run(
        *arguments: Any, nodes: tuple[str, ...], json_output: bool, deadline: float,
        tls: bool, cacert: str | None, cert: str | None, key_file: str | None,
        user: str | None, password_file: str | None, **options: Any,
    ) -> Any:  # fmt: skip
        addresses = _before_the_command("nodes", nodes)
        wants_tls = click.get_current_context().meta[_WITH_TLS]
        target = Target(
            addresses=addresses,
            json=_before_the_command("json", json_output),
            deadline_s=_before_the_command("deadline", deadline),
            access=Access(
                tls=_before_the_command("tls", tls) or wants_tls,
                cacert=_before_the_command("cacert", cacert),
                cert=_before_the_command("cert", cert),
                key=_before_the_command("key", key_file),
            ),
        )
        user = _before_the_command("user", user)
        password_file = _before_the_command("password-file", password_file)
        try:
            target = target.with_login(*_login(target, user, password_file))
            return function(*arguments, target=target, **options)
        except RaftKvError as error:
            target.fail(error)
        except KeyboardInterrupt:
            target.fail(IndefiniteError("interrupted"))

    wrapped: Any = run
    result: Function = wrapped
    return result
