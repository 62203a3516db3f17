"""Every field and metric of an earlier release still exists, so its dashboards keep working.

`tests.tools.golden.write_fields` wrote the lists.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.support.repo import GOLDEN
from tests.tools.golden.write_fields import fields

RELEASED = sorted((GOLDEN).glob("fields-*.json"))


@pytest.mark.slow
def test_no_field_of_a_release_is_missing(tmp_path: Path) -> None:
    found = fields(tmp_path, {})
    missing = {
        (released.stem, where): sorted(set(names) - set(found[where]))
        for released in RELEASED
        for where, names in json.loads(released.read_text()).items()
    }
    assert missing == {where: [] for where in missing}
