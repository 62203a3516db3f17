"""Pattern matching cannot block a node for long."""

from itertools import count

from raftkv.server.push.channel_patterns import MATCHING_MS_MAX, PatternMatching


def test_matching_stops_when_its_time_is_up_and_resumes_after_a_tick():
    matching = PatternMatching(count(step=MATCHING_MS_MAX // 10).__next__)
    patterns = dict.fromkeys(b"?" * (100 + number) + b"*" for number in range(50))
    assert 0 < len(matching.matching(patterns, bytes(60_000))) < 10
    assert matching.matching({b"*": None}, b"short") == []
    assert matching.renew() == 2
    assert matching.matching({b"*": None, b"x*": None}, b"short") == [b"*"]


def test_one_match_that_may_take_seconds_is_not_begun():
    matching = PatternMatching(int)
    assert matching.matching({b"*" + b"?" * 1000: None}, bytes(1_000_000)) == []
    assert matching.renew() == 1
