"""`raftkv switch`: ends a live move by making its target the side that takes writes."""

from __future__ import annotations

import click

from raftkv.cli.options import Target, target_options
from raftkv.cli.transfers import summarise
from raftkv.errors import IndefiniteError


@click.command()
@click.option("--max-pause", type=click.FloatRange(0, 600, min_open=True), default=1.5,
              show_default=True, metavar="SECONDS",
              help="Change nothing if writes would have to wait for longer.")  # fmt: skip
@click.option("--unfenced", is_flag=True,
              help="Redis cannot be fenced, and you have stopped the applications.")  # fmt: skip
@target_options
def switch(max_pause: float, unfenced: bool, target: Target) -> None:
    """Finish the move that `raftkv import --follow` or `raftkv export --follow` is running.

    Writes pause while the last changes are copied. Then the source refuses all writes, and its
    clients are disconnected. With the exit code 1, nothing was changed.
    """
    from raftkv.cli.commands.migrate.follow import switched_text
    from raftkv.migrate.live.record import Record
    from raftkv.migrate.live.switch_request import request_switch

    target.announce_writes()
    with target.open() as client:
        try:
            state = request_switch(Record(client), max_pause, is_unfenced=unfenced)
        except KeyboardInterrupt:
            raise IndefiniteError("interrupted; the switch goes on without this command") from None
    is_inward, answer = state.notes.is_inward, state.notes.answer
    pause_s = answer.pause_s if answer else None
    shown = {"serving": "raftkv" if is_inward else "redis", "pause_s": pause_s}
    text = switched_text(state.place, is_inward=is_inward, pause_s=pause_s)
    summarise(shown, target, text, err=False)
