"""No module imports another one that needs it, not even for its types."""

from __future__ import annotations

from graphlib import CycleError, TopologicalSorter

import pytest

from tests.support.repo import imported_names, modules


def test_no_import_goes_round_in_a_circle() -> None:
    graph = {name: imported_names(path) & modules().keys() for name, path in modules().items()}
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        pytest.fail(" -> ".join(error.args[1]))
