"""KEEPREF, DELREF and ACKED: removing stream entries that consumer groups refer to."""

from __future__ import annotations

from random import Random

import pytest

from raftkv.kv.catalog import cluster_version
from raftkv.kv.commands.streams import references
from raftkv.kv.commands.streams.packing import unpack_all
from tests.support.kv.commands import parsed
from tests.support.kv.streams import Jobs


@pytest.fixture
def jobs():
    """Both groups have read 1 to 4. Of those, 1 and 3 are pending in `g`, and 1 in `h`."""
    jobs = Jobs()
    jobs("XGROUP CREATE s h 0", "XREADGROUP GROUP h c COUNT 4 STREAMS s >")
    jobs("XACK s g 2 4", "XACK s h 2 3 4")
    return jobs


@pytest.mark.parametrize(
    ("line", "result", "entries", "of_g", "of_h"),
    [
        ("XDELEX s IDS 3 1 1 9", [1, -1, -1], [2, 3, 4, 5, 6], [1, 3], [1]),
        ("XDELEX s IDS 2 1 5 DELREF", [1, 1], [2, 3, 4, 6], [3], []),
        ("XDELEX s ACKED IDS 5 2 2 3 5 9", [1, -1, 2, 2, 2], [1, 3, 4, 5, 6], [1, 3], [1]),
        ("XACKDEL s g IDS 3 1 1 2", [1, -1, -1], [2, 3, 4, 5, 6], [3], [1]),
        ("XACKDEL s h DELREF IDS 2 1 3", [1, -1], [2, 3, 4, 5, 6], [3], []),
        ("XACKDEL s g ACKED IDS 2 1 3", [2, 1], [1, 2, 4, 5, 6], [], [1]),
        ("XACKDEL s missing IDS 1 1", [-1], [1, 2, 3, 4, 5, 6], [1, 3], [1]),
        ("XTRIM s MAXLEN 4 DELREF", 2, [3, 4, 5, 6], [3], []),
        ("XTRIM s MAXLEN 5 ACKED", 1, [1, 3, 4, 5, 6], [1, 3], [1]),
        ("XTRIM s MINID 4 ACKED", 1, [1, 3, 4, 5, 6], [1, 3], [1]),
        ("XTRIM s MAXLEN ~ 0 LIMIT 1 ACKED", 1, [1, 3, 4, 5, 6], [1, 3], [1]),
        ("XADD s ACKED MAXLEN 0 7 f v", b"7-0", [1, 3, 5, 6, 7], [1, 3], [1]),
        ("XADD s DELREF MINID 6 7 f v", b"7-0", [6, 7], [], []),
    ],
)
def test_the_policy_decides_what_stays(jobs, line, result, entries, of_g, of_h):
    assert jobs(line) == result
    assert (jobs.entries(), jobs.pending("g"), jobs.pending("h")) == (entries, of_g, of_h)


@pytest.mark.parametrize(
    "line",
    [
        "XDELEX s IDS 1 1",
        "XACKDEL s g IDS 1 1",
        "XADD s DELREF MAXLEN 1 * f v",
        "XTRIM s MAXLEN 1 ACKED",
    ],
)
def test_a_newer_request_needs_cluster_version_6(line):
    assert cluster_version.INTRODUCED_IN[parsed(line)[0]] == cluster_version.VERSION_6


def test_delref_removes_the_references_to_an_entry_that_is_gone(jobs):
    assert jobs("XDEL s 1", "XDELEX s DELREF IDS 1 1") == [-1]
    assert (jobs.pending("g"), jobs.pending("h")) == ([3], [])


def test_a_deletion_that_changes_nothing_is_no_revision(jobs):
    revision = jobs.store.revision
    jobs("XDELEX s ACKED IDS 1 1", "XDELEX s DELREF IDS 1 9", "XDELEX missing IDS 1 1")
    assert jobs.store.revision == revision


def test_a_policy_without_effect_is_logged_as_before():
    assert parsed("XADD s KEEPREF MAXLEN 1 * f v") == parsed("XADD s MAXLEN 1 * f v")
    assert parsed("XADD s ACKED * f v") == parsed("XADD s * f v")
    assert parsed("XTRIM s MAXLEN 1 KEEPREF") == parsed("XTRIM s MAXLEN 1")


def test_acked_trims_behind_a_long_run_of_pending_entries():
    jobs = Jobs()
    jobs(*(f"XADD s {number} f v" for number in range(7, 1001)))
    jobs("XREADGROUP GROUP g c STREAMS s >", "XACK s g 700 998 999")
    assert jobs("XTRIM s MAXLEN 998 ACKED") == 2
    assert set(range(1, 1001)) - set(jobs.entries()) == {700, 998}


def backlog(count):
    jobs = Jobs()
    jobs(*(f"XADD b {id_} f v" for id_ in range(1, count + 1)))
    for group in "gh":
        jobs(f"XGROUP CREATE b {group} 0", f"XREADGROUP GROUP {group} c STREAMS b >")
    return jobs


def test_a_trim_does_not_unpack_a_backlog_of_pending_entries(monkeypatch):
    jobs, unpacked = backlog(2000), []
    jobs("XACK b g 5 1900", "XACK b h 1900")
    monkeypatch.setattr(
        references, "unpack_all", lambda page: unpacked.extend(page) or unpack_all(page)
    )
    assert [jobs("XTRIM b MAXLEN 10 ACKED") for _ in range(2)] == [1, 0]
    assert len(unpacked) <= 256


@pytest.mark.parametrize("seed", range(6))
def test_a_trim_finds_the_acknowledged_entries_between_pending_ones(seed):
    jobs, dice = backlog(700), Random(seed)
    some = dice.sample(range(1, 701), 12)
    deleted, of_g, of_h = set(some[: seed % 3]), set(some[2:10]), set(some[4:])
    for prefix, ids in (("XDEL b", deleted), ("XACK b g", of_g), ("XACK b h", of_h)):
        jobs(" ".join([prefix, "9999", *map(str, ids)]))
    left = set(range(1, 701)) - deleted - set(sorted(of_g & of_h)[:4])
    assert jobs(f"XTRIM b MAXLEN {len(left)} ACKED") == 4
    assert {int(id_[:-2]) for id_, _ in jobs("XRANGE b - +")} == left
