"""Packed maps against plain dicts, with data that looks like their markers."""

from __future__ import annotations

from hypothesis import example, given
from hypothesis import strategies as st

from raftkv.kv.algorithms import packed_map, persistent_map

KEY, VALUE = packed_map.pack({b"": b""}, 0)[:2], packed_map.pack({b"": b""}, 0)[2:]
PIECES = [b"a", b"b", KEY[:1], KEY[1:], VALUE[1:], KEY, VALUE]
texts = st.lists(st.sampled_from(PIECES), max_size=3).map(b"".join)


def packed(entries):
    return packed_map.pack(dict(entries), sum(map(len, [*entries, *entries.values()])))


@given(st.dictionaries(texts, texts, max_size=4), texts, texts)
@example({b"a": b"b", b"b": b"a"}, b"a" + VALUE + b"b" + KEY + b"b", b"")
@example({KEY[:1]: KEY[:1], KEY[1:]: VALUE[1:], b"": b""}, KEY[1:], KEY[:1])
def test_packed_map_behaves_like_a_dict(entries, key, value):
    plain = {k: v for k, v in entries.items() if not any(m in k or m in v for m in (KEY, VALUE))}
    assert (type(packed(entries)) is bytes) == (plain == entries)
    entries = plain
    node = packed(entries)
    assert packed_map.flattened(node) == [item for pair in entries.items() for item in pair]
    for one in [key, *entries]:
        assert packed_map.get(node, one) == entries.get(one)
        changed, replaced = packed_map.with_entry(node, one, value)
        assert (changed, replaced) == (packed(entries | {one: value}), entries.get(one))
    for position, one in enumerate(entries):
        rest = {other: entries[other] for other in entries if other != one}
        assert packed_map.without_key(node, one) == (packed(rest), position)


def test_a_map_is_unpacked_when_it_outgrows_the_limit():
    node, count = b"", 0
    while type(node) is bytes:
        assert len(node) <= packed_map.PACKED_BYTES_MAX
        node, _ = packed_map.with_entry(node, bytes([count]), b"")
        count += 1
    assert list(node) == [bytes([number]) for number in range(count)]
    assert 100 < count < persistent_map.LEAF_MAX
