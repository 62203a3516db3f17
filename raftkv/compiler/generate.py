"""Generates the C code of the compiled modules with mypyc."""

from __future__ import annotations

import contextlib
import re
import shutil
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec
from mypyc.build import mypycify
from mypyc.ir.ops import ERR_FALSE
from mypyc.ir.rtypes import bool_rprimitive
from mypyc.primitives.registry import function_op

from raftkv.compiler import modules, narrowing
from raftkv.compiler.rewrite import STUB_SUFFIX, native_classes, rewrite

# Without site packages, the result does not depend on what else is installed. Code that mypy finds
# unreachable would be compiled to an exception.
_MYPY_INI: Final = """\
[mypy]
no_site_packages = True
ignore_missing_imports = True
follow_imports = silent
warn_unreachable = True
[mypy-raftkv.client.*]
follow_imports = skip
"""

_MODULE_NAME: Final = re.compile(r'PyModuleDef_HEAD_INIT,\s+"([\w.]+)"')
_TRACEBACK_LINE: Final = re.compile(r'(CPy_\w+\("raftkv/[\w/]+\.py"(?:, "[^"]*")+, )(\d+)')
_FUNCTION_BODY: Final = re.compile(r"(?<=\) \{\n)(?:(?!\}).*\n)+")
_CONSTANT: Final = re.compile(r"(cpy_r_r\d+) = CPyStatics\[")
_GLOBALS: Final = re.compile(r"(cpy_r_r\d+) = CPyStatic_\w+___globals;")
# The replacements in lookups.h.
_CACHED: Final = {
    "CPyDict_GetItem": "RaftKv_GetGlobal",
    "CPyObject_GetAttr": "RaftKv_GetAttr",
    "PyObject_SetAttr": "RaftKv_SetAttr",
    "PyObject_VectorcallMethod": "RaftKv_CallMethod",
}
_LOOKUP: Final = re.compile(rf"= ({'|'.join(_CACHED)})\((\w+), (\w+)")
# mypyc cancels what a coroutine awaits with `throw(type, value, traceback)`. Python deprecates
# that, so under `-W error`, a cancelled task would get a DeprecationWarning.
_OLD_THROW: Final = "PyObject_CallFunctionObjArgs(_m, type, value, traceback, NULL)"
_THROW: Final = "PyObject_CallOneArg(_m, value)"
_ENTRY_FROM_PYTHON: Final = re.compile(r"^PyObject \*CPyPy_\w+\(.*\) \{$", re.MULTILINE)


class Generated(NamedTuple):
    """The C code of a build.

    Attributes:
        library: Module name of the library that holds all compiled code.
        bodies: The code of each compiled module.
        support: The library's other source files.
        shims: For each module, the source of the extension that loads it from the library.
    """

    library: str
    bodies: list[str]
    support: list[Path]
    shims: dict[str, Path]
    include_dirs: list[Path]


def generate(root: Path, work: Path, names: tuple[str, ...] = modules.COMPILED) -> Generated:
    """Translate modules of the source tree `root`, in the empty directory `work`."""
    lines = _write_copy(root, work, names)
    function_op(
        f"{modules.SAFE_POINT}.safe_point", [], bool_rprimitive, "RaftKv_SafePoint", ERR_FALSE
    )
    with contextlib.chdir(work):
        paths = [modules.path_of(name) for name in names]
        extensions: list[Any] = mypycify(paths, multi_file=True, group_name="raftkv.compiled")
    narrowing.check((work / "build/ops.txt").read_text(encoding="utf-8"))
    library, *shims = extensions
    bodies, support = {}, []
    for path in library.sources:
        code = (work / path).read_text(encoding="utf-8")
        found = _MODULE_NAME.search(code)
        if found and found[1] in lines:
            bodies[found[1]] = _complete(code, found[1], lines[found[1]])
        else:
            support.append(work / path)
            if _OLD_THROW in code:
                support[-1].write_text(code.replace(_OLD_THROW, _THROW), encoding="utf-8")
    return Generated(
        library.name,
        [bodies[name] for name in names],
        support,
        {shim.name: work / shim.sources[0] for shim in shims},
        [work / path for path in (*library.include_dirs, "build/raftkv")],
    )


def _write_copy(root: Path, work: Path, names: tuple[str, ...]) -> dict[str, dict[int, int]]:
    """Write the input of mypyc, and return `Rewritten.lines` of each module."""
    skipped = shutil.ignore_patterns("dashboard", "__pycache__", "*.so")
    for package in (root / "raftkv", Path(msgspec.__file__).parent):
        shutil.copytree(package, work / package.name, ignore=skipped, copy_function=shutil.copyfile)
    (work / "mypy.ini").write_text(_MYPY_INI, encoding="utf-8")
    paths = {name: work / modules.path_of(name) for name in names}
    sources = {name: path.read_text(encoding="utf-8") for name, path in paths.items()}
    native, lines = native_classes(sources.values()), {}
    for name, path in paths.items():
        text, stub, lines[name] = rewrite(sources[name], name, native)
        path.write_text(text, encoding="utf-8")
        if stub:
            path.with_stem(path.stem + STUB_SUFFIX).write_text(stub, encoding="utf-8")
    return lines


def _complete(code: str, module: str, lines: dict[int, int]) -> str:
    """Put the source's line numbers and the calls of runtime.h into a module's C code."""
    code = _TRACEBACK_LINE.sub(lambda found: f"{found[1]}{lines.get(int(found[2]), 1)}", code)
    code = _FUNCTION_BODY.sub(lambda body: _cache_lookups(body[0]), code)
    if module.startswith("raftkv.kv."):
        # The caller may be a loop in C, such as `map` or a Lua script.
        code = _ENTRY_FROM_PYTHON.sub(r"\g<0> if (!RaftKv_SafePoint()) return NULL;", code)
    return code


def _cache_lookups(body: str) -> str:
    """Cache a C function's lookups of constant names. mypyc assigns each temporary once."""
    constants, namespaces = set(_CONSTANT.findall(body)), set(_GLOBALS.findall(body))

    def cached(call: re.Match[str]) -> str:
        function, first, second = call.groups()
        name = first if function == "PyObject_VectorcallMethod" else second
        if name not in constants or (function == "CPyDict_GetItem" and first not in namespaces):
            return call[0]
        return f"= RAFTKV_CACHED({_CACHED[function]}, {first}, {second}"

    return _LOOKUP.sub(cached, body)
