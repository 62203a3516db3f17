"""Requests of programs written for the last release get the replies that they got there."""

import zlib

import msgspec

from raftkv.kv.catalog import arguments
from tests.support.repo import GOLDEN
from tests.tools.golden.write_replies import replies

(RELEASED,) = (GOLDEN / "surface").glob("replies-*.bin")


def test_commands_reply_as_in_the_last_release(monkeypatch):
    # The choices of SRANDMEMBER and the like go by the number of those before.
    monkeypatch.setattr(arguments.ELEMENT_SEEDS, "last", 0)
    monkeypatch.setattr(arguments.KEY_SEEDS, "last", 0)
    told = msgspec.msgpack.decode(zlib.decompress(RELEASED.read_bytes()))
    again = replies([words for _, words, _ in told])
    changed = [
        (b" ".join(words), before, after)
        for (_, words, before), (_, _, after) in zip(told, again, strict=True)
        if before != after
    ]
    assert changed == []
