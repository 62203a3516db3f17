"""Nothing that comes from a network or a disk is decoded by something that can run code."""

from __future__ import annotations

import ast
import re

from tests.support.repo import imported_names, modules, parsed

# These turn bytes into objects by calling what the bytes name.
DANGEROUS = {"pickle", "_pickle", "cPickle", "marshal", "shelve", "dill", "cloudpickle", "yaml"}
EXECUTING = {"eval", "exec", "compile", "__import__"}


def test_no_dangerous_decoder_is_imported() -> None:
    found = {
        module: [name for name in imported_names(path) if name.split(".")[0] in DANGEROUS]
        for module, path in modules().items()
    }
    assert not {module: names for module, names in found.items() if names}


def test_no_line_looks_like_decoding_with_pickle_or_marshal() -> None:
    pattern = re.compile(
        r"^\s*(import|from) +(pickle|marshal|shelve)|(pickle|marshal)\.loads?\(", re.MULTILINE
    )
    found = [name for name, path in modules().items() if pattern.search(path.read_text("utf-8"))]
    assert not found


def test_no_text_is_executed() -> None:
    found = [
        f"{module}:{node.lineno}"
        for module, path in modules().items()
        if any(f"{name}(" in path.read_text("utf-8") for name in EXECUTING)
        for node in ast.walk(parsed(path))
        if isinstance(node, ast.Call)
        and isinstance(node.func, ast.Name)
        and node.func.id in EXECUTING
    ]
    assert not found
