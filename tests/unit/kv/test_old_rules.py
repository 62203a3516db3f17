"""Each rule that a later cluster version changed still replays as in the releases that had it."""

import pytest

from raftkv.kv.store import KvStore
from tests.support.kv.driver import reload
from tests.support.kv.old_rules import first_difference, logs_by_rule

# These pass a limit, which takes many keys or bytes.
LARGE = ("keys_is_charged", "randomkey_examines", "xclaim_without_change_depends")
RULES = [
    pytest.param(rule, marks=[pytest.mark.slow] if rule.startswith(LARGE) else [])
    for rule in logs_by_rule()
]


@pytest.mark.parametrize("rule", RULES)
def test_the_logs_of_an_old_rule_give_the_hashes_of_its_releases(rule):
    for variant, entries in logs_by_rule()[rule].items():
        store = KvStore()
        # The last two entries raise the cluster version, and read the content.
        assert first_difference(store, entries[:-2]) is None, variant
        if variant.endswith("/plain"):
            assert first_difference(reload(store), entries) is None, f"snapshot of {variant}"
        assert first_difference(store, entries) is None, variant
