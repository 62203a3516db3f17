"""`raftkv help`: the text of `--help`, or the syntax of a Redis command."""

from __future__ import annotations

import click

from raftkv.kv.catalog.table import ROWS


@click.command("help")
@click.argument("names", nargs=-1, metavar="[COMMAND]...")
@click.pass_context
def help_(context: click.Context, names: tuple[str, ...]) -> None:
    """Show help for a raftkv or Redis command, or list the commands."""
    context = context.find_root()
    for name in names:
        group = context.command
        command = group.get_command(context, name) if isinstance(group, click.Group) else None
        if command is None:
            _explain_redis_command(names)
            return
        context = click.Context(command, parent=context, info_name=name)
    click.echo(context.get_help())


def _explain_redis_command(names: tuple[str, ...]) -> None:
    wanted = "|".join(names).upper()
    rows = [row for row in ROWS if wanted in (row.name, row.name.partition("|")[0])]
    if not rows:
        raise click.UsageError(f"No such command {' '.join(names)!r}.")
    for row in rows:
        click.echo(f"{row.name.replace('|', ' ')} {row.syntax}".rstrip())
        click.echo(f"  {row.summary}.")
