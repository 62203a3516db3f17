"""The lists in `compiler.modules` match the source, and the source keeps the build's rules."""

import ast
import pkgutil
from importlib import import_module

import pytest

from raftkv.compiler import modules
from raftkv.compiler.rewrite import native_classes
from tests.support import repo


def source_of(module):
    return (repo.ROOT / modules.path_of(module)).read_text(encoding="utf-8")


def test_every_module_exists_and_is_listed_once():
    names = [*modules.COMPILED, *modules.NEVER_COMPILED]
    assert len(set(names)) == len(names)
    assert not set(names) - set(repo.modules())


def test_every_special_name_exists_in_a_compiled_module():
    for name in (*modules.COPIED, *modules.EXTENDED, *modules.REPLACEABLE):
        owner = name.rpartition(".")[0] if name in modules.REPLACEABLE else name
        assert pkgutil.resolve_name(name)
        assert pkgutil.resolve_name(owner).__module__ in modules.COMPILED
    text = "".join(map(source_of, modules.COMPILED))
    for alias in modules.STORED_TUPLES:
        assert text.count(f"\ntype {alias} = tuple[") == 1, alias


@pytest.mark.parametrize("word", ["getrefcount", "_getframe", "_current_frames", "locals()"])
def test_no_compiled_module_inspects_the_interpreter(word):
    assert not [name for name in modules.COMPILED if word in source_of(name)]


@pytest.mark.slow
def test_interpreted_classes_extend_only_the_listed_native_classes():
    native, extended = native_classes(map(source_of, modules.COMPILED)), set()
    for module, path in repo.modules().items():
        for node in ast.walk(repo.parsed(path)):
            if not isinstance(node, ast.ClassDef):
                continue
            if module in modules.COMPILED and node.name in native:
                continue
            for name in (ast.unparse(base).partition("[")[0] for base in node.bases):
                if name.rpartition(".")[2] in native:
                    base = eval(name, vars(import_module(module)))
                    if base.__module__ in modules.COMPILED:
                        extended.add(f"{base.__module__}.{base.__name__}")
    assert not extended - set(modules.EXTENDED)


@pytest.mark.slow
def test_no_variable_exists_only_to_keep_an_object_alive():
    """Compiled code frees it at once. The linter overlooks names that begin with `_`."""
    found = []
    for module in modules.COMPILED:
        for function in ast.walk(repo.parsed(repo.modules()[module])):
            if isinstance(function, ast.FunctionDef):
                names = [one for one in ast.walk(function) if isinstance(one, ast.Name)]
                used = {one.id for one in names if isinstance(one.ctx, ast.Load)} | {"_"}
                found += [
                    (module, one.id) for one in names if one.id[0] == "_" and one.id not in used
                ]
    assert not found
