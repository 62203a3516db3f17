"""The scanner accepts all ordinary requests, and nothing that the state machine reads otherwise."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.resp.scanner import SCAN_BYTES_MAX, scan_requests
from tests.support.cluster.wire import encode
from tests.support.fuzz.wire_targets import check_scanner

WORDS = st.binary(max_size=12) | st.sampled_from([b"\r\n", b"*1\r\n", b"$0\r\n\r\n", b"x" * 100])


@given(st.lists(st.lists(WORDS, min_size=1, max_size=11), max_size=3), st.data())
def test_requests_are_accepted_and_any_part_agrees(requests, data):
    text = b"".join(encode(*words) for words in requests)
    assert scan_requests(text, 11) == requests
    check_scanner(text)
    first, end = sorted(data.draw(st.integers(0, len(text))) for _ in range(2))
    check_scanner(text[:first] + text[end:])


def test_every_cut_and_every_changed_byte_agrees():
    text = encode("GET", "0123456789") + encode("")
    for position in range(len(text)):
        check_scanner(text[:position])
        for piece in (b"", *(bytes([one]) for one in b"*$019/:-+ \r\n\xff")):
            check_scanner(text[:position] + piece + text[position:])
            check_scanner(text[:position] + piece + text[position + 1 :])


@pytest.mark.parametrize(
    "text",
    [encode("a", "b", "c"), encode(bytes(SCAN_BYTES_MAX)), b"*1\r\n$%d\r\nx\r\n" % (2**64 + 1)],
    ids=["arguments", "bytes", "digits"],
)
def test_input_over_a_limit_is_left_to_the_parser(text):
    assert scan_requests(text, 2) is None
