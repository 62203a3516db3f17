"""Which tests each documented command runs."""

from __future__ import annotations

import ast
import os
import re
import subprocess
import sys
from collections.abc import Iterator

import pytest

from tests.support.repo import ROOT, parsed

PROMISE = re.compile(r"^\| (\d+)\. (.*)", re.MULTILINE)
TEST_ID = re.compile(r"`(tests/[\w/]+\.py)::(?:\w+::)?(\w+)`")
DESELECTED = re.compile(r"\bmark\.(slow|long)\b")


def source_of_mark(decorator: ast.expr) -> str:
    """Return a decorator's source, or nothing if it lists a case that the default run keeps."""
    match decorator:
        case ast.Call(args=[_, ast.List(elts=cases)]):
            if not all(DESELECTED.search(ast.unparse(case)) for case in cases):
                return ""
    return ast.unparse(decorator)


def marks_by_test(body: list[ast.stmt], marks: str = "") -> Iterator[tuple[str, str]]:
    """Yield each test's name, and the source of the marks that apply to all of its cases."""
    for node in body:
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "pytestmark":
            marks += ast.unparse(node.value)
    for node in body:
        own = " ".join([marks, *map(source_of_mark, getattr(node, "decorator_list", []))])
        if isinstance(node, ast.ClassDef):
            yield from marks_by_test(node.body, own)
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield node.name, own


def test_each_promise_names_a_test_of_the_default_run() -> None:
    page = (ROOT / "docs" / "concepts" / "guarantees.md").read_text(encoding="utf-8")
    promises = PROMISE.findall((ROOT / "docs" / "internals" / "promises.md").read_text("utf-8"))
    assert promises
    assert [number for number, _ in promises] == re.findall(r"^(\d+)\. \*\*", page, re.MULTILINE)
    for _, promise in promises:
        assert TEST_ID.search(promise), promise
        for file, name in TEST_ID.findall(promise):
            marks = dict(marks_by_test(parsed(ROOT / file).body))
            assert name in marks, f"{file} has no {name}"
            assert not DESELECTED.search(marks[name]), f"{file}::{name} is not in the default run"


def test_the_workflows_run_every_step_of_ci() -> None:
    script = (ROOT / ".ci" / "run").read_text(encoding="utf-8")
    for variable, workflow in (("every_change", "ci.yml"), ("nightly", "nightly.yml")):
        steps = re.search(rf"^{variable}=\((.*)\)$", script, re.MULTILINE)[1].split()
        text = (ROOT / ".github" / "workflows" / workflow).read_text(encoding="utf-8")
        assert f"step: [{', '.join(steps)}]" in text


def run_pytest(directory, source, *options, in_ci=True):
    (directory / "test_it.py").write_text(f"import pytest, time\n{source}\n")
    (directory / "test_other.py").write_text("def test_other(): pass\n")
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "tests.support.selection", *options],
        cwd=directory, capture_output=True, text=True, timeout=120, check=False,
        env={**os.environ, "PYTHONPATH": str(ROOT), "RAFTKV_REQUIRE_TOOLS": str(int(in_ci))},
    )  # fmt: skip


@pytest.mark.slow
@pytest.mark.long_except("call-1", "mark-0", "module-0")
@pytest.mark.parametrize("workers", ["0", "1"])
@pytest.mark.parametrize(
    "source",
    [
        "def test_it(): pytest.skip('no commit')",
        "@pytest.mark.skipif(True, reason='no commit')\ndef test_it(): pass",
        "pytest.skip('no commit', allow_module_level=True)",
    ],
    ids=["call", "mark", "module"],
)
def test_an_unexpected_skip_fails_in_ci(tmp_path, source, workers):
    result = run_pytest(tmp_path, source, "-n", workers)
    assert result.returncode != 0
    assert "unexpected skip: no commit" in result.stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    ("reason", "in_ci"), [("no commit", False), ("no IPv6 loopback on this machine", True)]
)
def test_other_skips_pass(tmp_path, reason, in_ci):
    result = run_pytest(tmp_path, f"def test_it(): pytest.skip({reason!r})", in_ci=in_ci)
    assert result.returncode == 0
    assert "1 passed, 1 skipped" in result.stdout


@pytest.mark.slow
def test_an_unmarked_slow_test_is_listed_and_passes(tmp_path):
    source = "def test_it():\n end = time.process_time() + 0.3\n while time.process_time() < end: 0"
    result = run_pytest(tmp_path, source, "-n", "1")
    assert result.returncode == 0
    assert re.findall(r"^[\d.]+ s (\S+)$", result.stdout, re.MULTILINE) == ["test_it.py::test_it"]


@pytest.mark.slow
@pytest.mark.parametrize(("passes", "kept"), [(True, []), (False, ["own", "shared"])])
def test_only_a_file_with_a_failure_keeps_its_directories(tmp_path, passes, kept):
    source = (
        "@pytest.fixture(scope='module')\n"
        "def shared(tmp_path_factory): (tmp_path_factory.mktemp('d') / 'shared').touch()\n"
        f"def test_it(shared, tmp_path): (tmp_path / 'own').touch(); assert {passes}"
    )
    base = tmp_path / "base"
    run = run_pytest(tmp_path, source, "-p", "tests.support.disk_space", f"--basetemp={base}")
    assert (run.returncode == 0) == passes, run.stdout
    assert sorted(path.name for path in base.glob("*0/*")) == kept


@pytest.mark.slow
@pytest.mark.parametrize(("pattern", "said"), [("a*", "1 deselected"), ("c", "has no case c")])
def test_long_except_moves_the_other_cases_and_must_match_one(tmp_path, pattern, said):
    source = (
        f"@pytest.mark.long_except({pattern!r})\n"
        "@pytest.mark.parametrize('x', ['a', 'ab', 'b'])\ndef test_it(x): pass"
    )
    assert said in run_pytest(tmp_path, source, "-m", "not long").stdout
