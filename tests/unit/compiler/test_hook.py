"""The build hook compiles only on request, and says why it cannot."""

import runpy
import sys
from types import SimpleNamespace

import pytest

from tests.support.repo import PACKAGE, ROOT


@pytest.fixture
def hook(monkeypatch):
    """The hook on a stand-in for its base class, so that hatchling need not be installed."""
    interface = SimpleNamespace(BuildHookInterface=SimpleNamespace)
    monkeypatch.setitem(sys.modules, "hatchling.builders.hooks.plugin.interface", interface)
    monkeypatch.setenv("RAFTKV_COMPILE", "1")
    kind = runpy.run_path(str(PACKAGE / "compiler" / "hook.py"))["CompileHook"]
    return kind(root=str(ROOT), config={"compiler-dependencies": ["mypy"]})


@pytest.mark.parametrize("value", ["", "0"])
def test_a_plain_build_needs_and_changes_nothing(hook, monkeypatch, value):
    assert hook.dependencies() == ["mypy"]
    monkeypatch.setenv("RAFTKV_COMPILE", value)
    build_data = {}
    hook.initialize("editable", build_data)
    hook.finalize()
    assert (hook.dependencies(), build_data) == ([], {})


def test_another_value_is_refused(hook, monkeypatch):
    monkeypatch.setenv("RAFTKV_COMPILE", "yes")
    with pytest.raises(SystemExit, match="RAFTKV_COMPILE must be 0 or 1, not 'yes'"):
        hook.dependencies()


def test_an_editable_installation_is_refused(hook):
    with pytest.raises(SystemExit, match="editable installation cannot be compiled"):
        hook.initialize("editable", {})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("compiler", "problem"),
    [("missing-cc", "cannot run the C compiler missing-cc"), ("false", "false failed")],
)
def test_without_a_compiler_the_error_says_what_to_do(hook, monkeypatch, capfd, compiler, problem):
    monkeypatch.setenv("CC", compiler)
    with pytest.raises(SystemExit, match="unset RAFTKV_COMPILE for the pure build"):
        hook.initialize("standard", {})
    hook.finalize()
    error = capfd.readouterr().err
    assert error.startswith(f"error: {problem}")
    assert "apt install gcc" in error
