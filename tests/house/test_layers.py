"""Imports point downwards, by the contracts that pyproject.toml states for import-linter.

import-linter also follows chains of imports and is part of tests/check.py; this
reads the same contracts, so that `python -m pytest` alone finds a wrong import.
"""

from __future__ import annotations

import re
from typing import Any

import pytest

from tests.support.repo import imported_names, modules, project


def contract(name: str) -> dict[str, Any]:
    contracts = project()["tool"]["importlinter"]["contracts"]
    return next(one for one in contracts if one["id"] == name)


LAYERS = [re.findall(r"\w+", layer) for layer in contract("layers")["layers"]]
LEVELS = {name: level for level, names in enumerate(LAYERS) for name in names}
PURE = contract("pure")["source_modules"]
OUTSIDE_WORLD = set(contract("pure")["forbidden_modules"])


def layer_of(module: str) -> str:
    return module.split(".")[1]


def test_every_package_has_a_layer() -> None:
    unplaced = {layer_of(name) for name in modules() if name != "raftkv"} - set(LEVELS)
    assert not unplaced, "place them in pyproject.toml"


def test_imports_point_down() -> None:
    wrong = [
        f"{module} imports {imported}"
        for module, path in modules().items()
        if module != "raftkv"
        for imported in imported_names(path)
        if imported.startswith("raftkv.")
        and layer_of(imported) != layer_of(module)
        and LEVELS[layer_of(imported)] <= LEVELS[layer_of(module)]
    ]
    assert not wrong


def test_the_node_imports_no_tool_client_or_gateway() -> None:
    node, others = (
        tuple(f"{name}." for name in contract("node-alone")[key])
        for key in ("source_modules", "forbidden_modules")
    )
    wrong = [
        f"{module} imports {imported}"
        for module, path in modules().items()
        if f"{module}.".startswith(node)
        for imported in imported_names(path)
        if f"{imported}.".startswith(others)
    ]
    assert not wrong


def test_pure_modules_import_no_io_modules() -> None:
    pure = [
        name for name in modules() if any(name == one or name.startswith(f"{one}.") for one in PURE)
    ]
    wrong = {
        module: {name.split(".")[0] for name in imported_names(modules()[module])} & OUTSIDE_WORLD
        for module in pure
    }
    assert not {module: names for module, names in wrong.items() if names}


def test_every_pure_module_that_is_named_exists() -> None:
    assert set(PURE) <= set(modules())


def test_the_engine_the_store_and_the_protocol_are_pure() -> None:
    assert {
        "raftkv.engine",
        "raftkv.kv",
        "raftkv.resp",
        "raftkv.encoding.framing",
        "raftkv.types",
    } <= set(PURE)


# Each library has one home, so that it can be replaced and is loaded only where it is used.
DOORS = {
    "aiohttp": {
        "raftkv.admin.server",
        "raftkv.admin.pages",
        "raftkv.admin.console_socket",
        "raftkv.admin.socket_transport",
        "raftkv.admin.login",
        "raftkv.lab.reports",
        "raftkv.lab.http",
    },
    "click": {"raftkv.cli"},
    "prometheus_client": {"raftkv.observe.prometheus_metrics"},
    "prompt_toolkit": {"raftkv.cli"},
    "pysyncobj": {"raftkv.engine.library"},
    "rich": {"raftkv.cli"},
    "psutil": {"raftkv.server.diagnostics.process_memory"},
    "sortedcontainers": {"raftkv.kv", "raftkv.search", "raftkv.server.blocking.wait_queues"},
    "tomlkit": {"raftkv.config.pins", "raftkv.config.writer"},
    "webencodings": {"raftkv.system.text_files"},
}


@pytest.mark.parametrize("library", sorted(DOORS))
def test_a_library_is_imported_in_its_home_only(library: str) -> None:
    users = {
        module
        for module, path in modules().items()
        if any(name.split(".")[0] == library for name in imported_names(path))
    }
    strangers = {
        user
        for user in users
        if not any(user == home or user.startswith(f"{home}.") for home in DOORS[library])
    }
    assert not strangers


def test_subpackages_import_nothing_by_themselves() -> None:
    for name, path in modules().items():
        if path.name == "__init__.py" and name not in ("raftkv", "raftkv.types"):
            assert not imported_names(path), name


def test_no_directory_of_the_package_lacks_its_init_file() -> None:
    for path in modules().values():
        assert (path.parent / "__init__.py").is_file(), path
