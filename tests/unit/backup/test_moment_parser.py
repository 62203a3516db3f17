"""The value of `--at` is read as it was meant, or refused with its possible meanings."""

import time

import pytest

from raftkv.backup.moment_parser import parse_moment
from raftkv.backup.moments import format_moment


@pytest.fixture(autouse=True)
def _in_central_europe():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "utc"),
    [
        ("2026-12-27 14:03:09 UTC", "14:03:09.000"),
        (" 2026-12-27t14:03gmt ", "14:03:00.000"),
        ("2026-12-27 UTC", "00:00:00.000"),
        ("2026-12-27 14:03:09,25 +0200", "12:03:09.250"),
        ("2026-12-27 14:03:09.123456789Z", "14:03:09.123"),
        ("20261227T140309Z", "14:03:09.000"),
        ("2026-W52-7T14:03", "13:03:00.000"),
        ("2026-12-27_14", "13:00:00.000"),
        ("2026-12-27T14-03:00", "17:00:00.000"),
        ("2026-12-27 14:03:09-03", "17:03:09.000"),
        ("2026-12-28", "23:00:00.000"),
    ],
)
def test_an_unambiguous_time_is_parsed(text, utc):
    assert format_moment(parse_moment(text)) == f"2026-12-27T{utc}Z"


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("2026-12-27T14.30", "fraction.* 2026-12-27T14:30$"),
        ("2026-12-27 14:30.15Z", "fraction.* 2026-12-27T14:30:15Z$"),
        ("2026-12-27T14-03", "zone.* 2026-12-27T14:03$"),
        ("2026-12-27T14-03-09", "zone.* 2026-12-27T14:03:09$"),
        ("14.30", "no date"),
        ("T14-03", "no date"),
        ("2026-10-25 02:30", r"twice.*T02:30:00\+02:00 .*T02:30:00\+01:00"),
        ("2026-03-29 02:30", "does not exist"),
        ("2026-12-27 14:03 CST", "CST.* offset"),
        ("2026-12-27+02:00", "must be a revision, or a time"),
        ("2026-12-27 14:03 UTC+2", "must be a revision, or a time"),
    ],
)
def test_an_ambiguity_is_named(text, problem):
    with pytest.raises(ValueError, match=problem):
        parse_moment(text)
