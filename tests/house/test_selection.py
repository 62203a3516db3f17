"""Which tests each documented command runs."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections.abc import Iterator

import pytest

from tests import check
from tests.support.repo import ROOT, parsed

PROMISE = re.compile(r"^\| \*\*.*", re.MULTILINE)
TEST_ID = re.compile(r"`(tests/[\w/]+\.py)::(?:\w+::)?(\w+)`")
DESELECTED = re.compile(r"\bmark\.(long|bench)\b")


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
    promises = PROMISE.findall(page)
    assert promises
    for promise in promises:
        assert TEST_ID.search(promise), promise
        for file, name in TEST_ID.findall(promise):
            marks = dict(marks_by_test(parsed(ROOT / file).body))
            assert name in marks, f"{file} has no {name}"
            assert not DESELECTED.search(marks[name]), f"{file}::{name} is not in the default run"


def test_quick_selections_exclude_the_long_tests() -> None:
    page = (ROOT / "docs" / "contributing.md").read_text(encoding="utf-8")
    for selection in (check.QUICK, *re.findall(r'-m "(not [^"]*)"', page)):
        assert "not long" in selection


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize("workers", [[], ["-n", "1"]])
def test_a_run_that_is_out_of_time_ends_with_the_number_of_skipped_tests(
    workers: list[str],
) -> None:
    tests = f"{__file__}::test_quick_selections_exclude_the_long_tests"
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "--minutes", "0"]
    output = subprocess.check_output([*command, *workers, tests], cwd=ROOT, text=True, timeout=120)
    assert output.splitlines()[-2].startswith("INCOMPLETE: 1 test(s) skipped for lack of time")
