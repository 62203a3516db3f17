"""CLI output: values, tables, errors and JSON.

Without a terminal there are no colours or boxes, and values are written as raw bytes.
"""

from __future__ import annotations

import json
import re
import sys
import textwrap
from collections.abc import Sequence
from typing import Any

import click

from raftkv.encoding.text import as_json, error_json, printable
from raftkv.errors import IndefiniteError, RaftKvError
from raftkv.health.note import Note

EXIT_FAILED = 1
EXIT_USAGE = 2
EXIT_IN_USE = 4
EXIT_UNKNOWN = 5


def is_terminal() -> bool:
    """Whether standard output is a terminal."""
    return sys.stdout.isatty()


def echo_json(value: Any) -> None:
    """Write one value as one line of JSON."""
    line = json.dumps(as_json(value), ensure_ascii=False)
    click.echo(printable_json(line) if is_terminal() else line)


def printable_json(text: str) -> str:
    """Escape the non-printable characters in JSON text."""
    return "".join(
        char if char.isprintable() or char == "\n" else json.dumps(char)[1:-1] for char in text
    )


def echo_value(value: Any) -> None:
    """Write one result: bytes unchanged, lists and maps one item per line."""
    if value is None:
        click.echo(click.style("(nil)", dim=True) if is_terminal() else "")
    elif isinstance(value, bytes):
        echo_bytes(value)
    elif isinstance(value, bool):
        click.echo("1" if value else "0")
    elif isinstance(value, list | tuple):
        for item in value:
            if isinstance(item, bytes) and is_terminal():
                click.echo(printable(item))
            else:
                echo_value(item)
    elif isinstance(value, dict):
        width = max((len(str(as_json(key))) for key in value), default=0)
        for key, item in value.items():
            line = f"{as_json(key)!s:<{width}}  {as_json(item)}"
            echo_value([line.encode("utf-8", "surrogateescape")])
    elif isinstance(value, RaftKvError):
        _echo_text(f"(error) {value}")
    else:
        _echo_text(str(value))


def _echo_text(text: str) -> None:
    # As bytes, because Click removes escape sequences from text that goes to a pipe.
    echo_bytes(text.encode("utf-8", "surrogateescape"))


def echo_bytes(value: bytes) -> None:
    """Write bytes and a newline; on a terminal, escape control characters."""
    click.echo(printable(value, "\n\t") if is_terminal() else value)


def printable_text(text: str) -> str:
    """Escape non-printable characters, except newlines and tabs."""
    return printable(text.encode("utf-8", "surrogateescape"), "\n\t")


def echo_error(
    error: BaseException | str, *, as_json_line: bool = False, causes: Sequence[Note] = ()
) -> None:
    """Write an error and its causes to standard error, noting if the outcome is unknown."""
    if as_json_line and isinstance(error, BaseException):
        document = error_json(error)
        if causes:
            document["causes"] = [note.as_json() for note in causes]
        click.echo(printable_json(json.dumps(document, ensure_ascii=False)), err=True)
        return
    text = printable_text(str(error))
    if isinstance(error, IndefiniteError):
        title = click.style("outcome unknown:", fg="yellow", bold=True)
        click.echo(f"{title} {text}", err=True)
        click.echo("The command may or may not have been executed.", err=True)
    else:
        click.echo(f"{click.style('error:', fg='red', bold=True)} {text}", err=True)
    echo_notes(causes, err=True)


def echo_notes(notes: Sequence[Note], *, err: bool = False) -> None:
    """Write notes, each with its remedy indented below it."""
    for note in notes:
        click.secho(printable_text(note.text), fg="yellow", err=err)
        if note.remedy:
            is_screen = (sys.stderr if err else sys.stdout).isatty()
            width = _columns() if is_screen else sys.maxsize
            click.echo(indented(printable_text(note.remedy), width), err=err)


def indented(text: str, width: int) -> str:
    """Indent and wrap text, keeping each command in backticks on one line."""
    joined = re.sub(r"`[^`]*`", lambda command: command[0].replace(" ", "\0"), text)
    lines = textwrap.wrap(
        joined, max(20, width - 2), break_long_words=False, break_on_hyphens=False
    )
    return "\n".join(f"  {line}" for line in lines).replace("\0", " ")


def echo_warning(text: str) -> None:
    """Write a warning to standard error."""
    click.echo(f"{click.style('warning:', fg='yellow')} {printable_text(text)}", err=True)


def exit_code_of(error: BaseException) -> int:
    return EXIT_UNKNOWN if isinstance(error, IndefiniteError) else EXIT_FAILED


ROLE_COLOURS = {"leader": "green", "candidate": "yellow", "down": "red", "stopped": "red"}
Cell = str | tuple[str, str]  # text, or text and a colour


def cell_text(cell: Cell) -> str:
    return cell if isinstance(cell, str) else cell[0]


def plain_table(columns: Sequence[str], rows: Sequence[Sequence[Cell]]) -> str:
    """Format a table as aligned plain text, for pipes and logs."""
    lines = [list(columns), *[[cell_text(cell) for cell in row] for row in rows]]
    widths = [max(len(line[column]) for line in lines) for column in range(len(columns))]
    return "\n".join(
        "  ".join(
            cell_value.ljust(width) for cell_value, width in zip(line, widths, strict=True)
        ).rstrip()
        for line in lines
    )


def rich_table(columns: Sequence[str], rows: Sequence[Sequence[Cell]], *, title: str = "") -> Any:
    """Return a table for a terminal, with numeric columns right-aligned.

    A table that would not fit loses its borders, and then wraps cells; nothing is cut off.
    """
    from rich import box  # imported lazily: slower than most commands
    from rich.table import Table
    from rich.text import Text

    lines = [columns, *[[cell_text(cell) for cell in row] for row in rows]]
    width = 1 + sum(max(map(len, column)) + 3 for column in zip(*lines, strict=False))
    fits = width <= _columns()
    table = Table(
        box=box.ROUNDED if fits else None, pad_edge=fits,
        title=title or None, title_justify="left", header_style="bold",
    )  # fmt: skip
    for column, name in enumerate(columns):
        numeric = bool(rows) and all(_is_number(cell_text(row[column])) for row in rows)
        table.add_column(name, justify="right" if numeric else "left", overflow="fold")
    for row in rows:
        cells = [(cell, "") if isinstance(cell, str) else cell for cell in row]
        table.add_row(*[Text(printable_text(text), style=style) for text, style in cells])
    return table


def _is_number(text: str) -> bool:
    """Whether a cell is a number such as -12 or 1,234.50, or is blank."""
    return text in ("", "-") or text.lstrip("-").replace(",", "").replace(".", "", 1).isdigit()


def echo_table(columns: Sequence[str], rows: Sequence[Sequence[Cell]]) -> None:
    """Write a table: styled on a terminal, plain text otherwise."""
    if not is_terminal():
        click.echo(plain_table(columns, rows))
        return
    from rich.console import Console

    Console().print(rich_table(columns, rows))


def _columns() -> int:
    import shutil  # imported lazily, for a faster start

    return shutil.get_terminal_size().columns
