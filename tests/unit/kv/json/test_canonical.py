"""Canonical text, compared with the standard library, also where windows cut it."""

import json
import tracemalloc
from contextlib import contextmanager

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from raftkv.errors import CommandError
from raftkv.kv.json.canonical import canonical
from raftkv.kv.json.limits import WINDOW_BYTES
from raftkv.kv.json.scalars import number_text, string_of
from raftkv.kv.json.scanner import marks_of
from tests.support.kv.json_trees import DOCUMENTS, STRINGS, compact

WINDOWS = st.integers(2, 30)


@contextmanager
def windows_of(size):
    with pytest.MonkeyPatch.context() as patch:
        for module in ("canonical", "scalars", "scanner"):
            patch.setattr(f"raftkv.kv.json.{module}.WINDOW_BYTES", size)
        yield


def converted(text):
    try:
        return canonical(text)
    except CommandError:
        return None


@pytest.mark.parametrize("padding", [0, WINDOW_BYTES])
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (b"[1E2, 1.0, -0, -0.0, 1e16, 1e-5, 0.10]", b"[100.0,1.0,0,-0.0,1e16,0.00001,0.1]"),
        (b"19933688932870350000", b"19933688932870350000"),
        (rb'"\u0041\/\u000a\u001F\ud83d\ude00"', '"A/\\n\\u001f\U0001f600"'.encode()),
        (rb'{"b":1, "a":2, "\u0062":3}', b'{"b":3,"a":2}'),
        pytest.param(b"[" * 128 + b"]" * 128, b"[" * 128 + b"]" * 128, id="deep"),
        pytest.param(b'"%b"' % (b"[" * 200 + b"9" * 400), None, id="only a string"),
    ],
)
def test_valid_text_gets_one_spelling(text, expected, padding):
    assert canonical(text + b" " * padding) == (expected or text)


INVALID = rb"""NaN 1e999 01 [1,] [,] {"a"} {a:1} 'a' [1]],[ [} "\ud800" "\x" "a"" tru""".split()


@pytest.mark.parametrize("window", [2, WINDOW_BYTES])
def test_invalid_text_is_rejected(window):
    for text in [*INVALID, b"", b"    ", b'"\xff"', b'"\n"', b"[%b]" % (b"9" * 309), b"9" * 5000]:
        with windows_of(window), pytest.raises(CommandError, match="invalid JSON"):
            canonical(text)


@pytest.mark.parametrize("depth", [129, 20_000, 1_000_000])
@pytest.mark.parametrize("opening", [b"[", b'{"a":', b'["]",'])
def test_deep_text_is_rejected(opening, depth):
    with pytest.raises(CommandError, match="128 levels"):
        canonical(opening * depth)


def test_closing_brackets_cannot_hide_deep_text():
    for count in (20_000, 200_000):
        assert converted(b"[" + b"]" * count + b"[" * count + b"]") is None


def test_the_result_holds_no_spare_memory():
    text = json.dumps(["x" * 5000])
    tracemalloc.start()
    try:
        kept = [canonical(text.encode()) for _ in range(100)]
        assert tracemalloc.get_traced_memory()[0] < 1.2 * sum(map(len, kept))
    finally:
        tracemalloc.stop()


def test_the_size_limit_also_holds_after_the_conversion():
    with pytest.raises(CommandError, match="value_bytes_max"):
        canonical(b"1e15", 10)


@given(DOCUMENTS, WINDOWS, st.sampled_from([None, 1]))
def test_windows_change_neither_text_nor_marks(value, window, indent):
    marks = marks_of(compact(value))
    with windows_of(window):
        assert canonical(json.dumps(value, indent=indent).encode()) == compact(value)
        assert marks_of(compact(value)) == marks
    assert (len(marks), marks.count(1)) == (len(compact(value)), max(0, len(value) - 1))


@given(
    DOCUMENTS, WINDOWS, st.integers(0, 999), st.integers(0, 2), st.text('a1 "\\,:[]{}', max_size=2)
)
@example({"a": [1], "b": 2, "c": 3}, 4, 10, 1, "a")
def test_windows_do_not_change_what_damaged_text_means(value, window, position, removed, added):
    text = compact(value)
    position %= len(text)
    text = text[:position] + added.encode() + text[position + removed :]
    expected = converted(text)
    with windows_of(window):
        assert converted(text) == expected


@given(STRINGS, WINDOWS)
def test_a_string_is_decoded_across_windows(string, window):
    with windows_of(window):
        assert string_of(compact(string)) == string.encode()


@given(st.floats(allow_nan=False, allow_infinity=False))
@example(-1.25e-5)
@example(1e16)
def test_a_computed_number_is_spelled_like_a_parsed_one(number):
    assert number_text(number) == canonical(repr(number).encode())
    assert float(number_text(number)) == number
