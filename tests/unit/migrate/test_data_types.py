"""Every type of the store is in every table of types."""

import re

from raftkv.kv.apply.registry import COLLECTIONS
from raftkv.kv.rdb.reader import CODES
from raftkv.migrate.data_types import TYPES
from tests.support.repo import PACKAGE


def test_export_rdb_and_live_page_have_a_row_for_every_type_of_the_store() -> None:
    stored = {"string", *(family.type_name for family in COLLECTIONS.values())}
    page = (PACKAGE / "admin/dashboard/src" / "work/dataTypes.ts").read_text(encoding="utf-8")
    assert set(TYPES) == stored
    assert {"string", *(family.type_name for family in CODES)} == stored
    assert set(re.findall(r'^  "?([\w-]+)"?: \{$', page, re.MULTILINE)) == stored
