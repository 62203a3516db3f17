"""`raftkv wal`: the last resort for a log entry that crashes every node that applies it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import click

from raftkv.errors import ConfigError, RaftKvError

if TYPE_CHECKING:
    from raftkv.kv.catalog.opcodes import Command

# Limits on the number of commands listed, and on the bytes shown per argument.
_LINES_MAX: Final = 20
_ARGUMENT_BYTES_MAX: Final = 60

_CONSEQUENCES: Final = """\
Clients may have been told that these commands succeeded. Later commands may get other results
than they did, and revisions, which are the fencing tokens of locks, may repeat.
Stop all nodes and copy their directories first, then run this command for each of them: nodes
that skip different entries do not link."""


@click.group()
def wal() -> None:
    """Repair the log of a stopped node."""


@wal.command()
@click.argument("data_dir", type=click.Path(exists=True, file_okay=False))
@click.option("--index", type=click.IntRange(1, 2**63), required=True, help="Index of the entry.")
@click.option("--term", type=click.IntRange(1, 2**63), required=True, help="Term of the entry.")
@click.option("--data-key-file", default="", metavar="FILE", help="Encryption key file.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def skip(data_dir: str, index: int, term: int, data_key_file: str, *, yes: bool) -> None:
    """Skip a log entry that stops every node. Its commands are lost.

    A node that fails on such an entry prints the arguments for this command in its last log line.
    The command lists what will be lost, and changes nothing until you confirm.
    """
    from raftkv.backup.offline.skip_entry import lost_commands, record_skip
    from raftkv.storage.encryption_keys import load_data_keys, option_problem

    entry = (index, term)
    try:
        commands = lost_commands(data_dir, load_data_keys(data_key_file), entry)
        if commands is None:
            click.echo(
                f"This node has no entry {index} of term {term}. It will skip the entry when it "
                "receives it. Run this command for a node that has it to see what is lost."
            )
        else:
            click.echo("\n".join(describe(index, commands)))
        click.echo(_CONSEQUENCES)
        if not yes:
            click.confirm(f"Skip entry {index}?", abort=True)
        record_skip(data_dir, entry)
    except ConfigError as error:
        raise click.UsageError(option_problem(error)) from error
    except RaftKvError as error:
        raise click.ClickException(str(error)) from error
    click.echo(f"{data_dir}: entry {index} will be skipped")


def describe(index: int, commands: Sequence[Command]) -> list[str]:
    """Return lines that name the commands of an entry and their keys, but no values."""
    from raftkv.kv.catalog.opcodes import USER_OPCODES, Opcode

    counts = Counter(_summary(one) for one in commands if one[0] != Opcode.MARK)
    lines = [f"Skipping entry {index} loses these commands ({counts.total()}), of any clients:"]
    lines += [f"  {count} x {what}" for what, count in counts.most_common(_LINES_MAX)]
    if len(counts) > _LINES_MAX:
        lines.append(f"  and {len(counts) - _LINES_MAX} other pairs of command and key")
    users = sorted({_summary(one) for one in commands if one[0] in USER_OPCODES})
    if users:
        lines.append(f"These ACL changes are lost; repeat them: {', '.join(users)}")
    return lines


def _summary(command: Command) -> str:
    """Return the opcode of a command and its first string argument, which is usually its key."""
    from raftkv.kv.catalog.databases import client_name, database_of
    from raftkv.kv.catalog.opcodes import Opcode

    try:
        opcode = Opcode(command[0])
    except ValueError:
        return "an unknown command"
    if opcode == Opcode.WHOLE:
        return "a large command, whose arguments are in earlier entries"
    names = [arg for arg in command[1:] if type(arg) is bytes]
    if not names or opcode.name.startswith(("SCRIPT", "FUNCTION", "ANSWER")):
        return opcode.name
    shown = names if opcode == Opcode.ACL_DELUSER else names[:1]
    text = " ".join(repr(client_name(name)[:_ARGUMENT_BYTES_MAX])[1:] for name in shown)
    database = database_of(names[0])
    return f"{opcode.name} {text}" + (f" in database {database}" if database else "")
