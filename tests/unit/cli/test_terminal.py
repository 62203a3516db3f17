"""What a terminal gets that a pipe does not."""

from __future__ import annotations

import io
import json
import sys
from collections.abc import Callable

import pytest
from rich.console import Console

from raftkv.cli import terminal
from raftkv.cli.commands.data import watch
from raftkv.cli.commands.migrate import export
from raftkv.cli.replies import render, uncoloured
from raftkv.client.watching import Change, WatchEvent
from raftkv.errors import CommandError

Printed = Callable[[], str]


@pytest.fixture
def printed(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Printed:
    monkeypatch.setattr(terminal, "is_terminal", lambda: True)
    return lambda: capsys.readouterr().out


def test_bytes_cannot_control_the_terminal(printed: Printed) -> None:
    terminal.echo_value(b"a\x1b[2J\x07\xff\xc3\xa9\n\tb")
    assert printed() == "a\\x1b[2J\\x07\\xffé\n\tb\n"


def test_a_missing_value_is_shown(printed: Printed) -> None:
    terminal.echo_value([None, b"x", 3, True, CommandError("ERR no")])
    assert printed() == "(nil)\nx\n3\n1\n(error) ERR no\n"


def test_a_table_has_a_frame_and_numbers_on_the_right(printed: Printed) -> None:
    terminal.echo_table(("name", "size"), [["a", "5"], [("longer", "red"), "12345"]])
    text = printed()
    assert "│ longer │ 12345 │" in text
    assert "│ a      │     5 │" in text


def test_a_plain_table_is_aligned_and_has_no_trailing_spaces() -> None:
    table = terminal.plain_table(("name", "size"), [[("longer", "red"), "5"], ["a", ""]])
    assert table == "name    size\nlonger  5\na"


def test_numbers_stand_to_the_right() -> None:
    table = terminal.rich_table(
        ("rate", "ms", "name"), [["1,234", "-0.50", "n1"], ["7", "-", "2a"]]
    )
    assert [column.justify for column in table.columns] == ["right", "right", "left"]


@pytest.mark.parametrize("to_terminal", [True, False])
def test_a_watched_change_is_one_line_whatever_was_written(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], to_terminal: bool
) -> None:
    monkeypatch.setattr(terminal, "is_terminal", lambda: to_terminal)
    event = WatchEvent("put", b"k", "string", b"a\nb", 0, 7, 1, b"c\r")
    watch._echo(Change(7, (event,)), event)
    assert capsys.readouterr().out == "7 put k a\\x0ab <- c\\x0d\n"


# Clears the screen, once with ESC and once with the single character that means the same.
HOSTILE = "\x1b[2J\x9b2J"
WRITERS = {
    "hash": lambda: terminal.echo_value({HOSTILE.encode(): HOSTILE.encode()}),
    "text": lambda: terminal.echo_value(HOSTILE),
    "error reply": lambda: terminal.echo_value(CommandError(f"ERR {HOSTILE}")),
    "error": lambda: terminal.echo_error(CommandError(f"ERR {HOSTILE}")),
    "error as JSON": lambda: terminal.echo_error(CommandError(HOSTILE), as_json_line=True),
    "warning": lambda: terminal.echo_warning(HOSTILE),
    "JSON": lambda: terminal.echo_json(HOSTILE),
    "table": lambda: terminal.echo_table(("name",), [[HOSTILE], [(HOSTILE, "")]]),
    "typed error": lambda: print(render(CommandError(HOSTILE), paint=uncoloured)),
    "typed INFO": lambda: print(render(HOSTILE.encode(), command="INFO", paint=uncoloured)),
    "export": lambda: export._Output("-", {"format": "resp"}, restart=False).write(
        HOSTILE.encode()
    ),
}


@pytest.mark.parametrize("write", WRITERS.values(), ids=WRITERS)
def test_no_text_of_a_user_controls_the_terminal(write, monkeypatch, capsys):
    for stream in (sys.stdout, sys.stderr):
        monkeypatch.setattr(stream, "isatty", lambda: True)
    write()
    shown = "".join(capsys.readouterr())
    assert "2J" in shown
    assert "\x1b[2J" not in shown
    assert "\x9b" not in shown


def test_json_for_a_terminal_means_the_same(printed):
    value = HOSTILE + "é\U000e0001"
    terminal.echo_json(value)
    assert json.loads(printed()) == value


def test_a_pipe_gets_the_fields_of_a_hash_unchanged(capsys):
    terminal.echo_value({b"field": HOSTILE.encode()})
    assert capsys.readouterr().out == f"field  {HOSTILE}\n"


def test_a_remedy_is_wrapped_around_its_commands() -> None:
    text = "On its machine, see `systemctl status raftkv`, or give --password-file."
    assert terminal.indented(text, 34).splitlines() == [
        "  On its machine, see", "  `systemctl status raftkv`, or", "  give --password-file.",
    ]  # fmt: skip


def test_a_wide_table_loses_its_borders_and_no_text(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "26")
    screen = io.StringIO()
    table = terminal.rich_table(["node", "address"], [["n1", "r1.example.net:7001"]])
    Console(file=screen).print(table)
    assert screen.getvalue().split() == ["node", "address", "n1", "r1.example.net:7001"]
