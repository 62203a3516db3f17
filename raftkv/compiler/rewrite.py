"""Rewrites the copy of a module that mypyc compiles, so that it behaves as the source does.

docs/internals/compiled.md gives the reason for each rule.
"""

from __future__ import annotations

import ast
import copy
from collections.abc import Iterable
from typing import Final, NamedTuple

from raftkv.compiler import modules

STUB_SUFFIX: Final = "__interpreted"

_FUTURE: Final = "from __future__ import annotations"
# mypyc expects the library beside the package, not inside it.
_CORRECT_FILE: Final = (
    "globals()['__file__'] = 'raftkv/'.join(__file__.rsplit('raftkv/raftkv/', 1))"
)
_PLAIN_BASES: Final = frozenset({"ABC", "asyncio.Protocol"})
# These exhaust a generator at once, or mypyc compiles them to a loop that can end early.
_CONSUMERS: Final = frozenset({
    "all", "any", "dict", "extend", "frozenset", "join", "list", "max", "min", "next", "set",
    "sorted", "sum", "tuple", "update",
})  # fmt: skip

# Python derives the first method from the second. Compiled code does not.
_DERIVED: Final = {
    ("__bool__", "__len__"): "(self) -> bool: return len(self) > 0",
    ("__contains__", "__iter__"): "(self, x: _Any) -> bool: return any(one == x for one in self)",
}


class UncompilableError(Exception):
    """The source uses something that would behave differently when compiled."""


class Rewritten(NamedTuple):
    """A module as mypyc gets it.

    Attributes:
        stub: Declares its interpreted classes to the type checker; empty if it has none.
        lines: For each line of `text`, the line of the source.
    """

    text: str
    stub: str
    lines: dict[int, int]


def native_classes(sources: Iterable[str]) -> set[str]:
    """Return the names of the classes that are compiled to C structures."""
    classes = [node for source in sources for node in _classes(ast.parse(source))]
    names: set[str] = set()
    while more := {node.name for node in classes if _is_native(node, names)} - names:
        names |= more
    return names


def rewrite(source: str, module: str, native: set[str]) -> Rewritten:
    """Rewrite a module, given the result of `native_classes` for all modules.

    Raises:
        UncompilableError: The module cannot be compiled faithfully.
    """
    tree = ast.parse(source)
    for node in tree.body:
        if isinstance(node, ast.TypeAlias) and node.name.id in modules.STORED_TUPLES:
            node.value = _expression("tuple[_Any, ...]")
    head = f"{_FUTURE}\nfrom typing import TYPE_CHECKING, Any as _Any\n"
    head += "if TYPE_CHECKING: from mypy_extensions import mypyc_attr\n"
    body, stub, has_stub = _statements(head + _CORRECT_FILE, 1), [head], False
    for node in tree.body:
        if isinstance(node, ast.ImportFrom) and node.module == "__future__":
            continue
        if isinstance(node, ast.ClassDef) and not _is_native(node, native):
            body += _interpreted(node, source, module)
            stub.append(ast.unparse(node))
            has_stub = True
            continue
        body.append(node)
        if isinstance(node, ast.ClassDef):
            _adapt_class(node, module)
        if isinstance(node, (ast.ClassDef, ast.FunctionDef)):
            stub.append(f"from {module} import {node.name}")
        else:
            stub.append(ast.unparse(node))
    tree.body = body
    _refuse_lazy_generators(tree, module)
    if modules.has_safe_points(module):
        _add_safe_points(tree)
    text = ast.unparse(tree)
    return Rewritten(text, "\n".join(stub) if has_stub else "", _source_lines(text, tree))


def _statements(text: str, line: int) -> list[ast.stmt]:
    tree = ast.parse(text)
    for node in ast.walk(tree):
        if isinstance(node, ast.stmt):
            node.lineno = line
    return tree.body


def _expression(text: str) -> ast.expr:
    return ast.parse(text, mode="eval").body


def _classes(tree: ast.Module) -> list[ast.ClassDef]:
    return [node for node in tree.body if isinstance(node, ast.ClassDef)]


def _is_native(node: ast.ClassDef, native: set[str]) -> bool:
    bases = {ast.unparse(base).partition("[")[0] for base in node.bases}
    decorators = set(map(ast.unparse, node.decorator_list))
    return decorators <= {"final"} and bases - _PLAIN_BASES <= native


def _interpreted(node: ast.ClassDef, source: str, module: str) -> list[ast.stmt]:
    """Return statements that have the interpreter define a class, at its own line numbers."""
    first = min([node.lineno, *[one.lineno for one in node.decorator_list]])
    text = "\n".join(source.split("\n")[first - 1 : node.end_lineno])
    padded = f"{_FUTURE!r} + '\\n' * {first - 1} + {text!r}"
    return _statements(
        f"if TYPE_CHECKING: from {module}{STUB_SUFFIX} import {node.name}\n"
        f"exec(compile({padded}, {modules.path_of(module)!r}, 'exec'), globals())",
        first,
    )


def _adapt_class(node: ast.ClassDef, module: str) -> None:
    name = f"{module}.{node.name}"
    node.bases = [base for base in node.bases if ast.unparse(base) != "ABC"]
    if name in modules.COPIED:
        node.decorator_list.append(_expression("mypyc_attr(serializable=True)"))
    if name in modules.EXTENDED:
        node.decorator_list.append(_expression("mypyc_attr(allow_interpreted_subclasses=True)"))
    methods = {one.name for one in node.body if isinstance(one, ast.FunctionDef)}
    for (derived, given), definition in _DERIVED.items():
        if given in methods and derived not in methods:
            node.body += _statements(f"def {derived}{definition}", node.lineno)
    for position, member in enumerate(list(node.body)):
        if isinstance(member, ast.Assign) and ast.unparse(member.targets[0]) == "__slots__":
            node.body[position] = ast.copy_location(ast.Pass(), member)
        elif isinstance(member, ast.FunctionDef) and f"{name}.{member.name}" in modules.REPLACEABLE:
            node.body += _hook(member)


def _hook(method: ast.FunctionDef) -> list[ast.stmt]:
    """Rename a method to `unhooked_NAME`; return a stand-in that prefers `hook_NAME`."""
    name, line, entry = method.name, method.lineno, copy.deepcopy(method)
    keywords = [f"{one.arg}={one.arg}" for one in method.args.kwonlyargs]
    passed = ", ".join([one.arg for one in method.args.args[1:]] + keywords)
    entry.body = _statements(
        f"if self.hook_{name} is not None: return self.hook_{name}({passed})\n"
        f"return self.unhooked_{name}({passed})",
        line,
    )
    method.name = f"unhooked_{name}"
    return [*_statements(f"hook_{name}: _Any = None", line), entry]


def _refuse_lazy_generators(tree: ast.Module, module: str) -> None:
    consumed: set[ast.AST] = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Starred):
            consumed.add(node.value)
        elif isinstance(node, ast.Call):
            if getattr(node.func, "id", getattr(node.func, "attr", "")) in _CONSUMERS:
                consumed.update(node.args)
        elif isinstance(node, ast.GeneratorExp) and node not in consumed:
            raise UncompilableError(
                f"{modules.path_of(module)}:{node.lineno}: mypyc would evaluate this generator "
                "expression at once; write a list comprehension or a generator function"
            )


def _add_safe_points(tree: ast.Module) -> None:
    tree.body[1:1] = _statements(f"from {modules.SAFE_POINT} import safe_point", 1)
    for node in ast.walk(tree):
        if isinstance(node, (ast.For, ast.While)):
            node.body[:0] = _statements("safe_point()", node.lineno)
        elif isinstance(node, ast.comprehension):
            node.ifs.insert(0, _expression("safe_point()"))


def _source_lines(text: str, tree: ast.Module) -> dict[int, int]:
    new, old = [
        [node.lineno for node in ast.walk(one) if isinstance(node, (ast.stmt, ast.ExceptHandler))]
        for one in (ast.parse(text), tree)
    ]
    return dict(zip(new, old, strict=True))
