"""Large commands take no long C call, and their work grows in proportion to their size."""

from __future__ import annotations

import builtins
import random
import re
import tracemalloc

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.algorithms import interruptible, persistent_map
from raftkv.kv.algorithms.hyperloglog import REGISTERS, encode_registers, merged
from raftkv.kv.apply.registry import PARSERS
from tests.tools.bench.large_commands import BareStore, run_cases

RUN = 16


@pytest.mark.parametrize("size", [0, 1, RUN - 1, RUN, RUN + 1, 5 * RUN, 5 * RUN + 3])
def test_in_order_matches_sorted(size, monkeypatch):
    monkeypatch.setattr(interruptible, "RUN_MAX", RUN)
    # Equal elements that can be told apart keep their order.
    chooser = random.Random(size)
    drawn = [chooser.choice((int, float))(chooser.randrange(20)) for _ in range(size)]
    for elements in (drawn, sorted(drawn), sorted(drawn, reverse=True)):
        assert repr(interruptible.in_order(iter(elements))) == repr(sorted(elements))


@pytest.mark.slow
def test_no_large_command_sorts_all_elements_at_once(monkeypatch):
    monkeypatch.setattr(interruptible, "RUN_MAX", RUN)
    longest = 0

    def noting(elements, **options):
        nonlocal longest
        ordered = native(elements, **options)
        longest = max(longest, len(ordered))
        return ordered

    native = sorted
    monkeypatch.setattr(builtins, "sorted", noting)
    # These sort no more than a limit of their own.
    for _, line, _ in run_cases(BareStore(), 400, lambda line: not re.search("SCAN|FLUSH", line)):
        assert longest <= persistent_map.LEAF_MAX, line


class CountingWords(list):
    """A request that counts the words which are copied out of it, and out of its slices."""

    copied = 0

    def __getitem__(self, where):
        found = super().__getitem__(where)
        if not isinstance(where, slice):
            return found
        CountingWords.copied += len(found)
        return CountingWords(found)


@pytest.mark.parametrize(
    ("first", "repeated", "last"),
    [
        ("BITFIELD k", "INCRBY u8 0 1", ""),
        ("BITFIELD_RO k", "GET u8 0", ""),
        ("XADD k", "NOMKSTREAM", "* f v"),
        ("XREAD", "COUNT 1", "STREAMS k 0"),
        ("ZUNION 1 k", "WITHSCORES", ""),
        ("GEOSEARCH k", "ASC", "FROMMEMBER m BYRADIUS 1 m"),
    ],
)
def test_parsers_do_not_copy_the_request_for_each_option(first, repeated, last, monkeypatch):
    monkeypatch.setattr(CountingWords, "copied", 0)
    words = CountingWords(f"{first} {f'{repeated} ' * 200} {last}".encode().split())
    PARSERS[words[0]](words, Limits())
    assert 0 < CountingWords.copied <= 5 * len(words)


@pytest.mark.parametrize("name", ["SDIFF", "ZDIFF 101", "SINTER"])
def test_many_keys_do_not_multiply_the_work(name, monkeypatch):
    store, members = BareStore(), [b"%d" % number for number in range(200)]
    keys = [b"all" if name == "SINTER" else b"%d" % number for number in range(100)]
    store.send([[b"SADD", b"all", *members], *([b"SADD", one, one] for one in members[:100])])
    looks, leaf_of = [], persistent_map.leaf_of
    monkeypatch.setattr(
        persistent_map, "leaf_of", lambda *given: looks.append(1) or leaf_of(*given)
    )
    (result,) = store.send([[*name.encode().split(), b"all", *keys]])
    assert set(result) == set(members if name == "SINTER" else members[100:])
    assert len(looks) <= len(members)


def test_merged_sketches_have_the_highest_of_each_register():
    chooser = random.Random(1)
    dense = [bytes(chooser.choices(range(64), k=REGISTERS)) for _ in range(2)]
    every = [*dense, bytes(REGISTERS - 1) + b"\x20"]
    assert merged(map(encode_registers, every)) == bytes(map(max, *every, strict=False))
    assert merged([]) == bytes(REGISTERS)


@pytest.mark.parametrize(
    ("operation", "first", "rest"), [(b"AND", 1, 0), (b"OR", 7, 3), (b"XOR", 5, 0)]
)
def test_bitop_holds_few_copies_of_a_long_string(operation, first, rest):
    size, store = 100_000, BareStore()
    short = [b"%d" % number for number in range(101)]
    store.send([[b"SET", b"long", b"\3" * size], *([b"SET", key, b"\5"] for key in short)])
    tracemalloc.start()
    try:
        store.send([[b"BITOP", operation, b"new", *[b"long"] * 100, *short]])
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 6 * size
    assert store.send([[b"GET", b"new"]]) == [bytes([first] + [rest] * (size - 1))]


def test_long_lists_reach_a_script_whole():
    store, words = BareStore(), [b"%d" % number for number in range(interruptible.RUN_MAX + 1)]
    store.send([[b"RPUSH", b"k", *words]])
    script = b"local all = redis.call('LRANGE', 'k', 0, -1) return {#all, all[#all], ARGV[#all]}"
    assert store.send([[b"EVAL", script, b"0", *words]]) == [[len(words), words[-1], words[-1]]]
