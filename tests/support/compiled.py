"""Pytest plugin that skips, on the compiled build, the tests that only the pure source can run.

Compiled code has its constants inlined and calls its functions directly, so it would ignore a
patch. Its classes refuse stand-ins, subclasses and new attributes. A test is skipped when it tries
one of these, or has the mark `pure`. An error about a value of a built-in type or of the package's
own types stays a failure: it may be a real difference between the builds.
"""

from __future__ import annotations

import pkgutil
import re
import sys
import traceback
from collections.abc import Generator
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from raftkv.types.build import IS_COMPILED
from tests.support.repo import ROOT
from tests.support.selection import NEEDS_PURE

_STAND_IN = re.compile(r"object expected; got (tests\.|types\.SimpleNamespace)")
_SUBCLASS = "interpreted classes cannot inherit from compiled"
_REFUSED_CHANGE = re.compile(
    r"is read-only|is not writable|has no attribute '__(dict|code|slots)__'|must have __dict__"
    r"|cannot create weak reference|__class__ assignment"
)


def needs_pure_source(error: BaseException | None) -> bool:
    """Whether an error, or its cause, comes from a liberty that a test took with compiled code."""
    if error is None:
        return False
    if isinstance(error, (TypeError, AttributeError)) and error.__traceback__:
        text = str(error)
        files = [frame.filename for frame in traceback.extract_tb(error.__traceback__)]
        raiser = Path([file for file in files if "_pytest" not in file][-1])
        is_change = _SUBCLASS in text or _REFUSED_CHANGE.search(text)
        if _STAND_IN.search(text) or (is_change and raiser.is_relative_to(ROOT / "tests")):
            return True
    return needs_pure_source(error.__cause__)


def _is_compiled(module: object) -> bool:
    name, file = getattr(module, "__name__", ""), getattr(module, "__file__", None) or ""
    return name.startswith("raftkv.") and file.endswith(".so")


def ignores_patch(owner: object, name: str) -> bool:
    """Whether compiled code may go on using the old value of an attribute."""
    if isinstance(owner, type):
        is_native = _is_compiled(sys.modules.get(owner.__module__))
        return is_native and not hasattr(getattr(owner, name, None), "__code__")
    return isinstance(owner, ModuleType) and _is_compiled(owner)


class _Skipper:
    def pytest_sessionstart(self) -> None:
        plain = pytest.MonkeyPatch.setattr

        def checked(patch: pytest.MonkeyPatch, target: Any, name: Any, *rest: Any, **named: Any):
            owner, attribute = target, name
            if isinstance(target, str):
                path, _, attribute = target.rpartition(".")
                owner = pkgutil.resolve_name(path)
            if ignores_patch(owner, attribute):
                pytest.skip(NEEDS_PURE)
            plain(patch, target, name, *rest, **named)

        pytest.MonkeyPatch.setattr = checked

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        for item in items:
            if item.get_closest_marker("pure"):
                item.add_marker(pytest.mark.skip(NEEDS_PURE))

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item, call: pytest.CallInfo[None]
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.failed and call.excinfo and needs_pure_source(call.excinfo.value):
            report.outcome, report.longrepr = "skipped", (str(item.path), 1, NEEDS_PURE)
        return report


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--compiled", action="store_true", help="refuse to test the pure source")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "pure: skipped on the compiled build")
    if IS_COMPILED:
        config.pluginmanager.register(_Skipper())
    elif config.option.compiled:
        raise pytest.UsageError("raftkv is not a compiled build")
