"""Modules that are named in strings exist. After a move, such a name would silently match nothing.

tests/unit/compiler/test_modules.py checks the lists of compiled modules.
"""

from __future__ import annotations

import pkgutil
import re

from tests.support.repo import PACKAGE, ROOT, modules, tracked_files

# A whole string, or a prefix that ends with a dot.
QUOTED_NAME = re.compile(r'"(raftkv(?:\.\w+)+)\.?"')
DIRECTORIES = (PACKAGE, *(ROOT / "tests" / name for name in ("chaos", "support", "tools")))
# The compiled library, two keys of click's context, and the systemd unit.
NOT_MODULES = {"raftkv.compiled", "raftkv.key_file", "raftkv.urls", "raftkv.service"}


def exists(name: str) -> bool:
    try:
        return name in modules() or pkgutil.resolve_name(name) is not None
    except AttributeError:
        return False


def test_every_module_or_attribute_that_a_string_names_exists() -> None:
    named = {
        name: path
        for path in tracked_files()
        if path.suffix in (".py", ".h") and any(map(path.is_relative_to, DIRECTORIES))
        for name in QUOTED_NAME.findall(path.read_text(encoding="utf-8"))
    }
    assert {"raftkv.engine", "raftkv.lab.node"} <= set(named)
    assert not {name: named[name] for name in set(named) - NOT_MODULES if not exists(name)}
