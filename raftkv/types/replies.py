"""Replies whose encoding differs between RESP2 and RESP3."""

from __future__ import annotations


class Pairs(list[object]):
    """A reply of alternating keys and values: a map in RESP3, a flat array in RESP2."""

    __slots__ = ()


class PairList(list[object]):
    """A reply of flattened pairs: two-element arrays in RESP3, a flat array in RESP2."""

    __slots__ = ()


class Members(list[object]):
    """A reply of distinct elements: a set in RESP3, an array in RESP2."""

    __slots__ = ()


class Decimals(list[bytes]):
    """A reply of numbers as decimal text: doubles in RESP3, bulk strings in RESP2."""

    __slots__ = ()


class Table(list[object]):
    """A reply of alternating names and values: a map in RESP3, an array of pairs in RESP2."""

    __slots__ = ()


class NullArray(list[object]):
    """An absent list: null in RESP3, a null array in RESP2. Always empty."""

    __slots__ = ()


class ByProtocol(list[object]):
    """Two forms of one reply: the first for RESP2, the second for RESP3."""

    __slots__ = ()


class EncodedReply(list[bytes]):
    """The parts of one reply that is already encoded in the client's protocol."""

    __slots__ = ()
