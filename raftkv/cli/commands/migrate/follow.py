"""`import --follow`, `export --follow` and `--cancel`. `raftkv.migrate.live` does the work."""

from __future__ import annotations

import contextlib
import time
from functools import partial
from itertools import takewhile
from typing import Final

import click

from raftkv.cli import terminal
from raftkv.cli.commands.migrate.import_sources import ImportOptions, redis_address
from raftkv.cli.options import Target
from raftkv.cli.target import open_clients
from raftkv.cli.transfers import counted, summarise
from raftkv.errors import RaftKvError
from raftkv.kv.catalog.databases import DATABASES
from raftkv.migrate.live.directions import Plan
from raftkv.migrate.live.mover import Mover, Progress
from raftkv.migrate.live.record import Record
from raftkv.migrate.redis_source import RedisAddress, is_address

# The time between two lines about the same state.
_LINE_S: Final = 5.0
# A shorter pause needs no explanation.
_LONG_PAUSE_S: Final = 1.0
_OF_MOVES: Final = ("file", "database", "into", "users")


def move_out(url: str, target: Target, *, cancels: bool) -> None:
    move(url, ImportOptions(0, None, None, False), target, is_inward=False, cancels=cancels)


def _check_options(url: str) -> None:
    if not is_address(url):
        raise click.UsageError("--follow and --cancel require a running Redis: give its URL.")
    context = click.get_current_context()
    # The options that all commands have come after --follow.
    for option in takewhile(lambda one: one.name != "follow", context.command.params):
        source = context.get_parameter_source(option.name or "")
        if source is click.core.ParameterSource.COMMANDLINE and option.name not in _OF_MOVES:
            raise click.UsageError(f"{option.opts[0]} cannot be combined with a live move.")


def move(
    url: str, choices: ImportOptions, target: Target, *, is_inward: bool, cancels: bool,
    copies_users: bool = False,
) -> None:  # fmt: skip
    """Follow the source until the switch, or cancel the move."""
    _check_options(url)
    address, into = redis_address(url, choices), choices.into
    target.announce_writes()
    with contextlib.ExitStack() as stack:
        clients = open_clients(target, stack, exactly_once=True)
        only = address.database
        earlier = Record(clients(0)).read().notes.moved.get(address.place, {})
        databases = {one: one for one in (range(DATABASES) if only is None else (only,))}
        if only is not None and into is not None:
            databases = {only: into}
        elif not is_inward and len(earlier) == 1 and only in (None, *earlier):
            databases = earlier  # The way back takes what the way in has brought.
        login_at = partial(_login_at, target)
        plan = Plan(
            address, is_inward, databases, clients, login_at, terminal.echo_warning, copies_users
        )
        mover = Mover(plan, _Lines(plan, target).show)
        if cancels:
            _cancel(mover, target, is_inward=is_inward)
            return
        try:
            mover.run()
        except KeyboardInterrupt:
            raise RaftKvError(
                "interrupted\nrepeat the command to go on, or end the move with --cancel"
            ) from None


def _cancel(mover: Mover, target: Target, *, is_inward: bool) -> None:
    if not mover.cancel():
        raise RaftKvError(
            "the move has ended, and the cluster takes writes. Redis was left as it is, so repeat "
            "this command if Redis returns"
        )
    left = "The cluster takes writes again" if is_inward else "Redis is fenced, if it allows that"
    summarise({"state": "cancelled"}, target, f"cancelled. {left}, and keeps its copy.", err=False)


def _login_at(target: Target, node: str) -> RedisAddress:
    access = target.access
    files = {"cacert": access.cacert, "cert": access.cert, "key": access.key}
    given = {name: path for name, path in files.items() if path} if target.tls() else None
    return RedisAddress(node, access.user or "", access.password or "", None, given)


def switched_text(place: str, *, is_inward: bool, pause_s: float | None) -> str:
    pause = f" after a pause of {pause_s:.2f} s" if pause_s else ""
    return f"switched{pause}: {'the cluster' if is_inward else place} takes the writes now"


class _Lines:
    """Prints a line for each new state, and now and then in between."""

    def __init__(self, plan: Plan, target: Target) -> None:
        self._plan = plan
        self._target = target
        self._state, self._due_s = "", 0.0

    def show(self, progress: Progress) -> None:
        if progress.state != self._state or time.monotonic() >= self._due_s:
            self._state, self._due_s = progress.state, time.monotonic() + _LINE_S
            text = terminal.printable_text(self._text(progress))
            summarise(progress._asdict(), self._target, text, err=False)

    def _text(self, progress: Progress) -> str:
        state, done, keys, pause_s, detail = progress
        if state == "switched":
            plan = self._plan
            return switched_text(plan.address.place, is_inward=plan.is_inward, pause_s=pause_s)
        if state == "blocked":
            return f"blocked: the target lacks {detail}"
        if pause_s is not None:
            cause = f", for {detail}" if pause_s > _LONG_PAUSE_S else ""
            return f"ready: {counted(keys, 'key')}; a switch would pause for {pause_s:.2f} s{cause}"
        return f"{state}: {done:,} of {counted(keys, 'key')}"
