"""Every field and metric of the last release still exists, so its dashboards keep working.

`tests.tools.golden.write_fields` wrote the lists.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.support.repo import GOLDEN
from tests.tools.golden.write_fields import fields
from tests.tools.surface import REMOVED_METRICS

(RELEASED,) = GOLDEN.glob("fields-*.json")


@pytest.mark.slow
def test_only_the_announced_fields_are_missing(tmp_path: Path) -> None:
    found, released = fields(tmp_path, {}), json.loads(RELEASED.read_text())
    missing = {(where, name) for where in released for name in {*released[where]} - {*found[where]}}
    assert missing == {("metrics", name) for name in REMOVED_METRICS}
