"""`raftkv cli`: run commands from a prompt, from --eval or from a pipe.

cli.shell evaluates the lines. As in redis-cli the connection is kept, so READONLY, SELECT and RAFT
ROUTING apply to later commands.
"""

from __future__ import annotations

import sys
from io import BufferedIOBase
from typing import cast

import click

from raftkv.cli import terminal
from raftkv.cli.options import Target, data_options
from raftkv.cli.shell.evaluator import Shell
from raftkv.cli.shell.script_lines import read_lines


@click.command()
@click.option("--eval", "-e", "lines", multiple=True, metavar="COMMAND",
              help="Run COMMAND and exit; may be repeated.")  # fmt: skip
@click.option("--typed", is_flag=True, help="Show reply types, as in interactive mode.")
@data_options
def cli(lines: tuple[str, ...], typed: bool, target: Target) -> None:
    """Enter commands as in redis-cli, with completion, hints and history.

    \b
    raftkv cli                                   opens a prompt
    raftkv cli --eval "SET a 1" --eval "GET a"   runs these commands
    raftkv cli < commands.txt                    runs one command per line

    In non-interactive mode, the exit code is 1 if a command failed, and 5 if a
    command's outcome is unknown.
    """
    with target.open(keep_state=True) as client:
        shell = Shell(client, target, typed=typed or terminal.is_terminal())
        if lines:
            shell.run_lines(lines)
        elif sys.stdin.isatty():
            from raftkv.cli.shell.prompt import prompt_loop

            prompt_loop(shell, client)
            return  # Exit with 0: the user has already seen any errors.
        else:
            shell.run_lines(read_lines(cast("BufferedIOBase", sys.stdin.buffer)))
    raise SystemExit(shell.exit_code)
