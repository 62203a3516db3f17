"""The cluster that a command talks to: its addresses, TLS files and login."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, field, replace
from functools import cache
from typing import TYPE_CHECKING, Any, NoReturn

import click

from raftkv.cli import terminal
from raftkv.client.protocol import Login, parse_login
from raftkv.health.note import Note

if TYPE_CHECKING:
    from raftkv import Client
    from raftkv.client.tls import Tls

# Fail fast when the cluster is unreachable.
REACH_S_MAX = 2.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """TLS and login options, named like the parameters of `Client`."""

    tls: bool = False
    cacert: str | None = None
    cert: str | None = None
    key: str | None = None
    user: str | None = None
    password: str | None = field(default=None, repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """The cluster that a command talks to, and its output format.

    Attributes:
        database: The database that clients select.
        source: Where the addresses come from, for messages; empty for the default.
        unused_profile: Why a profile that exists does not apply, for messages.
        is_from_default_profile: The user named neither nodes nor a profile, and `source` was found.
        cluster_id: The pin: no request may go to another cluster.
        bypassed_profile: The default profile, if the cluster of `raftkv up` is used instead.
        password_file: Where the password was read, for commands that read it again.
    """

    addresses: tuple[str, ...]
    json: bool
    deadline_s: float
    access: Access = Access()
    database: int = 0
    source: str = ""
    unused_profile: str = ""
    is_from_default_profile: bool = False
    cluster_id: str | None = None
    is_pinned_by_profile: bool = False
    bypassed_profile: str = ""
    password_file: str | None = None

    def open(self, *, keep_state: bool = False, exactly_once: bool = False) -> Client[bytes]:
        """Return a client of the cluster.

        Args:
            keep_state: See `Client`.
            exactly_once: For bulk writes. A single command is not worth a session; exit code 5
                reports an unknown outcome instead.
        """
        from raftkv import Client  # imported lazily: the gateway needs none

        urls = tuple(f"redis://{address}/{self.database}" for address in self.addresses)
        try:
            return Client(
                urls if self.database else self.addresses,
                deadline_s=self.deadline_s,
                reach_s_max=REACH_S_MAX,
                keep_state=keep_state,
                exactly_once=exactly_once,
                cluster_id=self.cluster_id,
                **asdict(self.access),
            )
        except ValueError as error:
            raise click.UsageError(str(error)) from None

    def with_login(self, user: str | None, password: str | None) -> Target:
        """Return a copy with these credentials."""
        return replace(self, access=replace(self.access, user=user, password=password))

    def tls(self) -> Tls | None:
        """Return the TLS settings for connections made without `Client`, or None."""
        access = self.access
        if not (access.tls or access.cacert or access.cert or access.key):
            return None
        from raftkv.client.tls import Tls

        return Tls(access.cacert, access.cert, access.key)

    def login(self) -> Login | None:
        """Return the credentials for connections made without `Client`, or None."""
        return parse_login((), self.access.user, self.access.password)

    def announce_writes(self) -> None:
        """Before many writes, name a cluster that the user may not have meant."""
        if self.is_from_default_profile:
            terminal.echo_warning(f"writing to the cluster of the profile {self.source}")

    def confirm(self, action: str, refusal: str, *, yes: bool, reads_pipe: bool = False) -> None:
        """Exit unless the user agrees to something that can destroy data.

        Args:
            action: The question, up to the words "the cluster".
            refusal: What to say if there is no terminal to ask on.
            yes: The value of --yes.
            reads_pipe: Also take the answer from a standard input that is no terminal.
        """
        if not yes:
            unanswered = click.UsageError(f"{refusal} In a script, add --yes.")
            if not (reads_pipe or sys.stdin.isatty()):
                raise unanswered
            where = ", ".join(self.addresses) + (f" ({self.source})" if self.source else "")
            try:
                is_agreed = click.confirm(f"{action} the cluster at {where}?", err=True)
            except click.Abort:
                if sys.stdin.isatty():
                    raise
                raise unanswered from None
            if not is_agreed:
                raise click.Abort
        elif self.is_from_default_profile:
            # A script that names no nodes was probably written for a cluster on this machine.
            raise click.UsageError(
                f"With --yes, name the cluster: --profile {self.source} for the one at "
                f"{self.addresses[0]}, or --nodes."
            )

    def show(self, value: Any) -> None:
        """Print a result."""
        if self.json:
            terminal.echo_json(value)
        else:
            terminal.echo_value(value)

    def fail(self, error: BaseException, causes: Sequence[Note] = ()) -> NoReturn:
        """Print an error and exit with the matching exit code."""
        terminal.echo_error(error, as_json_line=self.json, causes=causes)
        raise SystemExit(terminal.exit_code_of(error))


def open_clients(
    target: Target, stack: contextlib.ExitStack, *, exactly_once: bool
) -> Callable[[int], Client[bytes]]:
    """Open the client of database 0 now, and others when they are needed; `stack` closes them."""

    @cache
    def client_of(database: int) -> Client[bytes]:
        chosen = replace(target, database=database)
        return stack.enter_context(chosen.open(exactly_once=exactly_once))

    client_of(0)
    return client_of
