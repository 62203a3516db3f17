"""What the pages show is what one sees: their examples, run against a real cluster.

Only the ports differ. The two command lines that install are run by `.ci/run`, and the examples
that are tests by tests/integration/testing/test_pytest_plugin.py.
"""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv import Client
from tests.support.free_ports import free_base_port
from tests.support.programs import has_node_package, node_path, report_absence
from tests.support.repo import ROOT

README = (ROOT / "README.md").read_text(encoding="utf-8")
TIME_LIMIT_S = 60
RAFTKV = [sys.executable, "-m", "raftkv"]


@functools.cache
def base_port() -> int:
    """Of the one cluster of this module."""
    return free_base_port()


def moved(text: str, base: int) -> str:
    """Move the client, peer, admin and gateway ports of the pages to another base port."""
    return re.sub(r"\b(7[012]0[123]|7379)\b", lambda match: str(int(match[0]) - 7001 + base), text)


def environment(base: int) -> dict[str, str]:
    """A user's environment, with the package of this tree."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith("RAFTKV_")}
    nodes = ",".join(f"127.0.0.1:{base + number}" for number in range(3))
    own = {"RAFTKV_NODES": nodes, "RAFTKV_PROFILE": "none", "PYTHONPATH": str(ROOT)}
    return kept | node_path() | own


def run(command: list[str], directory: Path, base: int | None = None) -> str:
    result = subprocess.run(
        command,
        cwd=directory,
        env=environment(base or base_port()),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=TIME_LIMIT_S,
        check=False,
    )
    assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
    return result.stdout.strip()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A running local cluster, as `raftkv up` starts it; its working directory."""
    directory = tmp_path_factory.mktemp("readme")
    place = ["--dir", str(directory / "cluster")]
    up = arguments(readme_block("Try it", "sh").split("&&")[-1])
    run([*up, "--detach", *place, "--base-port", str(base_port())], directory)
    yield directory
    run([*RAFTKV, "down", *place], directory)


def readme_block(heading: str, language: str) -> str:
    section = README.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(rf"^```{language}\n(.*?)^```$", section, re.DOTALL | re.MULTILINE)[0]


def arguments(line: str) -> list[str]:
    program, *rest = line.split()
    # With --no-raw, redis-cli writes to a pipe as it does to a terminal.
    return {".venv/bin/raftkv": RAFTKV, "redis-cli": ["redis-cli", "--no-raw"]}[program] + rest


def check_console(heading: str, directory: Path, base: int) -> None:
    """Run each command of a section's console block, and compare the output shown below it."""
    examples = moved(readme_block(heading, "console"), base).split("$ ")[1:]
    assert len(examples) >= 2
    for example in examples:
        line, _, shown = example.partition("\n")
        words = arguments(line)
        if shutil.which(words[0]) is None:
            report_absence(words[0])
        assert run(words, directory, base) == shown.strip(), line


def test_the_commands_answer_as_shown(cluster: Path) -> None:
    check_console("Use it", cluster, base_port())


@pytest.mark.slow
def test_the_first_program_kills_the_leader_and_counts_exactly(cluster: Path) -> None:
    def roles() -> dict[str, str]:
        return dict(re.findall(r"^(n\d) +(\w+)  ", run([*RAFTKV, "status"], cluster), re.MULTILINE))

    (leader,) = (node for node, role in roles().items() if role == "leader")
    program = readme_block("Try it", "python")
    try:
        printed = run([sys.executable, "-c", moved(program, base_port())], cluster)
        assert printed == program.split()[-1] == "1000"
        assert roles()[leader] == "down"
    finally:
        run([*RAFTKV, "up", "--restart", "--dir", "cluster"], cluster)
    assert "down" not in roles().values()


@pytest.mark.slow
def test_nodes_started_from_the_shipped_configs_answer_as_shown(tmp_path: Path) -> None:
    heading, base = "Start each node yourself", free_base_port()
    (tmp_path / "cluster-configs").mkdir()
    with contextlib.ExitStack() as nodes:
        for line in readme_block(heading, "sh").splitlines():
            config = line.split()[-1]
            (tmp_path / config).write_text(moved((ROOT / config).read_text(), base))
            node = subprocess.Popen(arguments(line), cwd=tmp_path, env=environment(base))
            nodes.enter_context(node)
            nodes.callback(node.kill)
        with Client(f"127.0.0.1:{base}", deadline_s=TIME_LIMIT_S) as client:
            assert client.dbsize() == 0
        check_console(heading, tmp_path, base)


PAGES = ("README.md", "docs/reference/gateway.md")


def examples(language: str) -> list[str]:
    texts = [(ROOT / page).read_text(encoding="utf-8") for page in PAGES]
    block = re.compile(rf"^```{language}\n(.*?)^```$", re.DOTALL | re.MULTILINE)
    return [
        program for text in texts for program in block.findall(text) if "os.kill" not in program
    ]


@pytest.mark.slow
@pytest.mark.parametrize("program", examples("python"))
def test_the_python_examples_print_the_value(cluster: Path, program: str) -> None:
    for library in re.findall(r"^(?:from|import) (\w+)", program, re.MULTILINE):
        if importlib.util.find_spec(library) is None:
            report_absence(library)
    assert run([sys.executable, "-c", moved(program, base_port())], cluster) == "hello"


@pytest.mark.slow
@pytest.mark.parametrize("program", examples("js"))
def test_the_examples_for_node_print_the_value(cluster: Path, node: str, program: str) -> None:
    for library in re.findall(r"require\('(\w+)'\)", program):
        if not has_node_package(library):
            report_absence(f"the package {library} of Node.js")
    assert run([node, "-e", moved(program, base_port())], cluster) == "hello"
