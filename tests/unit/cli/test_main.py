from __future__ import annotations

import importlib
import re
import signal
import subprocess
import sys

import click
import pytest

import raftkv
from raftkv.cli import main
from raftkv.cli.commands.restore.command import restore
from raftkv.types import build
from tests.support.cli.runner import Run


@pytest.mark.parametrize(
    ("name", "to_terminal", "suffix"),
    [("pure", False, ""), ("pure", True, " (pure)"), ("compiled", False, " (compiled)")],
)
def test_version_prints_the_release_and_the_build(name, to_terminal, suffix, capsys, monkeypatch):
    monkeypatch.setattr(build, "BUILD", name)
    monkeypatch.setattr(build, "IS_COMPILED", name == "compiled")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: to_terminal)
    assert main.command.main(["--version"], standalone_mode=False) == 0
    assert capsys.readouterr() == (f"raftkv {raftkv.__version__}{suffix}\n", "")


def test_a_command_interrupted_while_it_is_loaded_has_done_nothing(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(_: str) -> object:
        raise KeyboardInterrupt

    monkeypatch.setattr(importlib, "import_module", interrupt)
    result = run("import", "keys")
    assert (result.exit_code, result.stderr) == (1, "Error: interrupted; nothing was done\n")


@pytest.mark.parametrize("name", list(main._COMMANDS))
def test_every_command_loads_and_prints_its_help(run: Run, name: str) -> None:
    result = run(name, "--help")
    assert result.exit_code == 0
    assert f"raftkv {name}" in result.stdout


def test_the_help_lists_every_command(run: Run) -> None:
    text = run("--help").stdout
    listed = re.findall(r"(?:(?<=  )|(?<=, ))[a-z-]+(?=  |,|$)", text, re.MULTILINE)
    assert set(main._COMMANDS) <= set(listed)


def test_help_fits_in_60_lines_of_80_columns(capsys, monkeypatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    main.command.main(["--help"], "raftkv", standalone_mode=False)
    lines = capsys.readouterr().out.splitlines()
    assert len(lines) <= 60
    assert max(map(len, lines)) <= 80


def test_the_shell_completes_every_command() -> None:
    offered = main.command.shell_complete(click.Context(main.command), "")
    assert [one.value for one in offered] == list(main._COMMANDS)


def test_help_of_restore_lists_options_under_their_modes(run: Run) -> None:
    sections = run("restore", "--help").stdout.split("\n\n")
    groups = [re.findall(r"^  (?:-\w, )?(--[\w-]+)", one, re.MULTILINE) for one in sections]
    assert ["--keys", "--replace", "--db", "--into", "--prefix"] in groups
    assert {one.opts[0] for one in restore.params[1:]} <= {one for own in groups for one in own}


def test_every_command_of_the_modules_is_listed() -> None:
    listed = set(main._COMMANDS.values())
    for name in {place.partition(":")[0] for place in listed}:
        module = importlib.import_module(f"raftkv.cli.{name}")
        inner = {
            id(child)
            for value in vars(module).values()
            if isinstance(value, click.Group)
            for child in value.commands.values()
        }
        for attribute, value in vars(module).items():
            is_own = isinstance(value, click.Command) and value.callback is not None
            if is_own and id(value) not in inner:
                assert f"{name}:{attribute}" in listed


def test_an_unknown_command_is_a_usage_error_with_advice(run: Run) -> None:
    result = run("gett", "a")
    assert result.exit_code == 2
    assert "Did you mean 'get'?" in result.stderr


@pytest.mark.parametrize(
    "arguments",
    [
        ["get"], ["get", "a", "b"], ["set"], ["incrby", "a", "x"], ["get", "a", "--nodes", "x"],
        ["get", "a", "--deadline", "0"], ["completion", "tcsh"], ["mset", "a"],
    ],
)  # fmt: skip
def test_usage_errors_exit_2(run: Run, arguments: list[str]) -> None:
    assert run(*arguments).exit_code == 2


@pytest.mark.parametrize(("shell", "words"), [
    ("bash", "complete"), ("zsh", "#compdef raftkv"), ("fish", "complete --no-files"),
])  # fmt: skip
def test_a_completion_script_is_printed_for_each_shell(run: Run, shell: str, words: str) -> None:
    result = run("completion", shell)
    assert result.exit_code == 0
    assert words in result.stdout
    assert "_RAFTKV_COMPLETE" in result.stdout


LOADED = "import sys; from raftkv.cli.main import main; sys.argv=['raftkv'] + {arguments};\n" \
    "try: main()\nexcept SystemExit: pass\nprint(*sys.modules, file=sys.stderr)"  # fmt: skip


@pytest.mark.parametrize(
    ("arguments", "unwanted"),
    [
        (["--version"], ["hiredis", "rich", "asyncio", "raftkv.config.loader", "raftkv.client"]),
        (["--help"], ["hiredis", "rich", "asyncio", "raftkv.config.loader", "raftkv.client"]),
        (
            ["get", "a", "--nodes", "127.0.0.1:1", "--deadline", "0.01"],
            ["rich", "asyncio", "aiohttp", "prompt_toolkit", "msgspec", "raftkv.config.loader",
             "raftkv.node", "raftkv.server", "raftkv.engine", "pysyncobj"],
        ),
    ],
)  # fmt: skip
def test_a_command_imports_only_what_it_needs(arguments: list[str], unwanted: list[str]) -> None:
    program = LOADED.format(arguments=arguments)
    result = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True, timeout=30
    )
    loaded = result.stderr.split()
    assert "raftkv.cli.main" in loaded
    assert not set(unwanted) & set(loaded)


@pytest.mark.slow
def test_no_command_imports_the_search_libraries() -> None:
    program = (
        "import pkgutil, sys, raftkv.cli as cli\n"
        "for one in pkgutil.walk_packages(cli.__path__, 'raftkv.cli.'): __import__(one.name)\n"
        "assert not {'numpy', 'snowballstemmer'} & {*sys.modules}"
    )
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


def test_ctrl_c_during_imports_exits_silently() -> None:
    interrupted = (
        "import sys, runpy\n"
        "class Interrupt:\n"
        "    def find_spec(self, name, path, target=None):\n"
        "        if name == 'raftkv.cli.main': raise KeyboardInterrupt\n"
        "sys.meta_path.insert(0, Interrupt())\n"
        "runpy.run_module('raftkv', run_name='__main__')\n"
    )
    done = subprocess.run(
        [sys.executable, "-c", interrupted], capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stdout, done.stderr) == (-signal.SIGINT, "", "")
