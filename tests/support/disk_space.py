"""Pytest plugin that deletes the temporary directories of each file whose tests have passed.

Every node preallocates its log, so the slow tests would leave 30 GB. Pytest's own retention policy
keeps the directories of shared fixtures until the run ends. A session fixture that needs a
directory must be `autouse`, so that the directory exists before the first file starts.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator

import pytest


@pytest.fixture(scope="module", autouse=True)
def _delete_directories(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[None]:
    base = tmp_path_factory.getbasetemp()
    earlier, failures = set(base.iterdir()), request.session.testsfailed
    yield
    if request.session.testsfailed == failures:
        for directory in set(base.iterdir()) - earlier:
            shutil.rmtree(directory, ignore_errors=True)
