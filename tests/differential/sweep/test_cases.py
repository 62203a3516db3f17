"""The sweep reaches every command, and its judge notices what it is there for."""

from io import BytesIO

import pytest

from raftkv.kv.catalog.table import ROWS
from tests.support.differential.replies import Failed, Simple, read_reply
from tests.support.differential.store_under_test import StoreUnderTest
from tests.support.sweep.cases import NOT_UTF8, PREFIXED, Case, cases_of
from tests.support.sweep.checker import faults
from tests.support.sweep.client import Outcome
from tests.support.sweep.contexts import PLAIN, Context
from tests.support.sweep.examples import FIXTURES, examples

ON_KEYS = [row for row in ROWS if row.group in (*FIXTURES, "bitmap", "generic")]
ADVICE = "give the row in table.py valid examples (`> arguments`) that use every option"
GET = next(row for row in ROWS if row.name == "GET")


def test_the_examples_of_commands_on_keys_succeed():
    """One that is refused would keep its odd variations from reaching the handler."""
    store, failed = StoreUnderTest(), {}
    for row in ON_KEYS:
        for case in cases_of(row, varied=False):
            *_, reply = store.pipeline([(b"FLUSHALL",), *case.fixtures(), case.words])
            if isinstance(reply, Failed):
                failed[case.words] = reply.text
    # Access frequencies are not tracked.
    assert list(failed) == [(b"OBJECT", b"FREQ", b"k:1")], f"{ADVICE}: {failed}"


def test_every_word_of_every_syntax_is_in_an_example():
    for row in ON_KEYS:
        used = {word.text.decode("latin-1") for example in examples(row) for word in example}
        words = row.syntax.translate(str.maketrans("[]()|", "     ")).split()
        assert {word for word in words if word.isupper()} <= used, f"{ADVICE}: {row.name}"


def test_a_key_is_varied_in_name_and_type():
    variations = {case.keys for case in cases_of(GET)}
    for key in [(NOT_UTF8, "string"), (NOT_UTF8, None), (b"k:1", None), (b"k:1", "stream")]:
        assert (key,) in variations


@pytest.mark.parametrize(
    ("context", "outcome"),
    [
        (PLAIN, Outcome([[1, Failed("ERR internal error")]], [], [])),
        (PLAIN, Outcome([Failed("NOTAPPLIED not leader")], [], [])),
        (PLAIN, Outcome([[PREFIXED]], [], [])),
        (PLAIN, Outcome([], [], [], "EOFError")),
        (PLAIN, Outcome([None], [Failed("OOM")], [])),
        (Context("once", "once"), Outcome([Simple("OK"), None], [], [])),
    ],
)
def test_a_fault_is_noticed(context, outcome):
    assert len(list(faults(Case(GET, (b"GET", b"k:1"), ()), context, outcome))) == 1


@pytest.mark.parametrize("reply", [b"$17\r\nheadtail\r\n", b"-ERR a\rb\r\n", b"+OK\n", b"?1\r\n"])
def test_a_broken_reply_is_noticed(reply):
    with pytest.raises(ValueError, match=r"a string|a broken line|an unknown type"):
        read_reply(BytesIO(reply))
