"""`raftkv help` and `raftkv completion`: describe the commands to the user and to the shell."""

from __future__ import annotations

import click
from click.shell_completion import get_completion_class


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
    from raftkv.kv.catalog.table import ROWS  # imported lazily, for a faster start

    wanted = "|".join(names).upper()
    rows = [row for row in ROWS if f"{row.name}|".startswith((f"{wanted}|", f"{wanted}."))]
    if not rows:
        raise click.UsageError(f"No such command {' '.join(names)!r}.")
    for row in rows:
        click.echo(f"{row.name.replace('|', ' ')} {row.syntax}".rstrip())
        click.echo(f"  {row.summary}.")


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def completion(shell: str) -> None:
    """Print the completion script for SHELL.

    \b
    bash:  raftkv completion bash > ~/.local/share/bash-completion/completions/raftkv
    zsh:   raftkv completion zsh > "${fpath[1]}/_raftkv"
    fish:  raftkv completion fish > ~/.config/fish/completions/raftkv.fish
    """
    kind = get_completion_class(shell)
    root = click.get_current_context().find_root().command
    assert kind is not None
    writer = kind(root, {}, "raftkv", "_RAFTKV_COMPLETE")
    click.echo(writer.source_template % writer.source_vars())
