"""When a node warns about the age of the backup and of the archive."""

from __future__ import annotations

import pytest

from raftkv.config.schema import BackupConfig
from raftkv.replica.node_warnings import NEVER, age_ms, archive_warning, backup_warning

LIMITS = BackupConfig(age_seconds_max=26 * 3600, archive_lag_seconds_max=300)


@pytest.mark.parametrize(
    ("warning", "limit_ms", "words"),
    [(backup_warning, 93_600_000, "than 1 d 2 h"), (archive_warning, 300_000, "5 min behind")],
)
def test_old_or_missing_backup_warns_only_if_a_limit_is_set(warning, limit_ms, words):
    assert warning(0, LIMITS) == warning(limit_ms, LIMITS) == ""
    assert words in warning(limit_ms + 1, LIMITS)
    assert "of this cluster is recorded" in warning(NEVER, LIMITS)
    assert warning(NEVER, BackupConfig()) == ""


def test_a_node_whose_estimate_of_the_time_is_behind_does_not_say_never():
    assert (age_ms(1000, 999), age_ms(1000, 1500), age_ms(0, 1500)) == (0, 500, NEVER)


@pytest.mark.parametrize("warning", [backup_warning, archive_warning])
def test_the_warnings_can_begin_with_the_first_report(warning):
    config = BackupConfig(age_seconds_max=1, archive_lag_seconds_max=1, warn_if_none=False)
    assert warning(NEVER, config) == ""
    assert "check the job" in warning(1001, config)
    assert "of this cluster is recorded" in warning(NEVER, config, is_expected=True)
