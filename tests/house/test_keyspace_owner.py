"""Only `raftkv.kv.state` uses the keyspace's internals, and the bucket formula is not copied."""

import ast
import re

import pytest

from raftkv.kv.state.keyspace import Keyspace
from tests.support.repo import modules, parsed

OWNER = "raftkv.kv.state."
MAY_USE_INTERNALS = {
    OWNER + name
    for name in ("keyspace", "hot_loops", "database_counts", "flushing", "key_order", "savepoints")
}


def trespasses(tree: ast.AST) -> list[str]:
    """Return the uses of internal attributes, and the assignments to any but `revision`."""
    return [
        f"line {node.lineno}: {ast.unparse(node)}"
        for node in ast.walk(tree)
        if isinstance(node, ast.Attribute)
        and ast.unparse(node.value).endswith(("keyspace", ".dataset", "keyspace.undo"))
        and (
            node.attr in Keyspace.INTERNAL
            or node.attr.startswith("_")
            or (not isinstance(node.ctx, ast.Load) and node.attr != "revision")
        )
    ]


def test_other_modules_keep_out_of_the_keyspace() -> None:
    found = {
        name: trespasses(parsed(path))
        for name, path in modules().items()
        if name not in MAY_USE_INTERNALS and re.search("keyspace|dataset", path.read_text("utf-8"))
    }
    assert not {name: uses for name, uses in found.items() if uses}


@pytest.mark.parametrize(
    "code", ["keyspace.buckets[0]", "self._keyspace.dataset.used += 1", "keyspace._remove(key, 0)"]
)
def test_access_to_keyspace_internals_is_detected(code: str) -> None:
    assert trespasses(ast.parse(code))


def test_only_the_hot_loops_inline_the_bucket_formula() -> None:
    users = {name for name, path in modules().items() if "crc_hqx" in path.read_text("utf-8")}
    assert users == {OWNER + "buckets", OWNER + "hot_loops", "raftkv.kv.algorithms.hash_slots"}
