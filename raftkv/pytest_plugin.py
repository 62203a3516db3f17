"""The pytest fixtures `raftkv_url` and `raftkv_cluster`; see docs/howto/testing.md.

pytest loads this module in every project that has raftkv installed. It therefore imports only
pytest until a fixture is used, and adds no options, markers or autouse fixtures.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from raftkv.testing import LocalCluster


class _PlainImporter:
    """Keeps pytest from rewriting the `assert` statements of raftkv's own modules.

    pytest does that to the whole package of a plugin. Where bytecode cannot be cached, it would add
    about a second to every run that imports raftkv.
    """

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: object = None
    ) -> ModuleSpec | None:
        return PathFinder.find_spec(name, path) if name.startswith("raftkv.") else None


sys.meta_path.insert(0, _PlainImporter())


@pytest.fixture(scope="session")
def _raftkv_node() -> Iterator[LocalCluster]:
    from raftkv.testing import LocalCluster

    with LocalCluster(nodes=1) as node:
        yield node


@pytest.fixture
def raftkv_url(_raftkv_node: LocalCluster) -> str:
    """The redis:// URL of one raftkv node, which is emptied for each test."""
    _raftkv_node.reset()
    return _raftkv_node.url


@pytest.fixture
def raftkv_cluster() -> Iterator[LocalCluster]:
    """A new three-node raftkv.testing.LocalCluster that the test can kill, pause and partition."""
    from raftkv.testing import LocalCluster

    with LocalCluster(nodes=3) as cluster:
        yield cluster
