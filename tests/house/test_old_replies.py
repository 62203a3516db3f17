"""Requests of programs written for a release get the replies that they got there."""

import re
import zlib

import msgspec
import pytest

from raftkv.kv.catalog import arguments
from tests.support.repo import GOLDEN
from tests.tools.golden.write_replies import replies

RELEASED = sorted((GOLDEN / "surface").glob("replies-*.bin"))
# Replies that were wrong, or could not tell something then; the changelog says so.
CORRECTED: dict[bytes, bytes] = {
    # Reworded. The parser raises it before the log, and no released client matches it.
    b"KV TXN 2 a VERSION > 1 a MOD > 1 1 2 GET a 0": (
        b"-ERR compare target must be VALUE, EXISTS, CREATE, MODIFY or VERSION, got 'MOD'\r\n"
    ),
}
# The fields that Redis 7.2 added to XINFO, and the headers that count them.
ADDED_FIELDS = re.compile(rb"\$\d+\r\n(inactive|active-time)\r\n:-?\d+\r\n|[*%]\d+\r\n")
CURSOR = re.compile(rb"(?<=\*2\r\n)\$\d+\r\n\d+\r\n(?=\*)")
HISTORY_BYTES = re.compile(rb"\$5\r\nbytes\r\n:(\d+)")


def has_only_a_smaller_history(words, before, after):
    """Whether KV HISTORY differs only in its bytes, of which edits take fewer than versions."""
    old, new = HISTORY_BYTES.split(before), HISTORY_BYTES.split(after)
    return words == [b"KV", b"HISTORY"] and old[::2] == new[::2] and int(new[1]) < int(old[1])


def has_only_more_fields(words, before, after):
    return words[0] == b"XINFO" and ADDED_FIELDS.sub(b"", before) == ADDED_FIELDS.sub(b"", after)


def has_only_another_cursor(words, before, after):
    """Whether a page of SCAN ends elsewhere, because keys of other databases no longer count."""
    return b"SCAN" in words and CURSOR.sub(b"", before) == CURSOR.sub(b"", after)


@pytest.mark.parametrize("released", RELEASED, ids=lambda path: path.stem)
def test_commands_reply_as_in_earlier_releases(released, monkeypatch):
    # The choices of SRANDMEMBER and the like go by the number of those before.
    monkeypatch.setattr(arguments.ELEMENT_SEEDS, "last", 0)
    monkeypatch.setattr(arguments.KEY_SEEDS, "last", 0)
    told = msgspec.msgpack.decode(zlib.decompress(released.read_bytes()))
    again = replies([words for _, words, _ in told])
    changed = [
        (b" ".join(words), before, after)
        for (_, words, before), (_, _, after) in zip(told, again, strict=True)
        if before != after
        and CORRECTED.get(b" ".join(words)) != after
        and not has_only_another_cursor(words, before, after)
        and not has_only_more_fields(words, before, after)
        and not has_only_a_smaller_history(words, before, after)
    ]
    assert changed == []
