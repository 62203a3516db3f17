"""Lets tests run on the compiled build, and beside its pure source."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import raftkv
from raftkv.types.build import IS_COMPILED
from tests.support.repo import ROOT


def pure_tree(directory: Path) -> Path:
    """Copy the running package without its compiled modules, link the tests, and return the tree.

    Raises:
        AssertionError: The running package is pure too, so a comparison would prove nothing.
    """
    package = Path(raftkv.__file__).parent
    assert IS_COMPILED, f"{package} is not a compiled build"
    left_out = shutil.ignore_patterns("*.so", "dashboard")
    shutil.copytree(package, directory / "raftkv", ignore=left_out)
    (directory / "tests").symlink_to(ROOT / "tests")
    return directory


def replace_method(owner: object, name: str, method: Callable[..., Any]) -> Callable[..., Any]:
    """Replace a method of one object, and return the previous one.

    The method of a compiled class must be listed in `raftkv.compiler.modules.REPLACEABLE`.
    """
    hook = f"hook_{name}"
    if hasattr(owner, hook):
        previous = getattr(owner, hook) or getattr(owner, f"unhooked_{name}")
        setattr(owner, hook, method)
    else:
        previous = getattr(owner, name)
        setattr(owner, name, method)
    return previous


def restore_method(owner: object, name: str) -> None:
    """Undo `replace_method`."""
    if hasattr(owner, f"hook_{name}"):
        setattr(owner, f"hook_{name}", None)
    else:
        delattr(owner, name)
