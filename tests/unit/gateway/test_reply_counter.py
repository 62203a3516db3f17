"""The count of the replies in an answer that may break off."""

from itertools import accumulate

from raftkv.gateway.resume.reply_counter import ReplyCounter

PUSH = b">2\r\n$10\r\ninvalidate\r\n_\r\n"
VALUES = [
    b"+OK\r\n", b"$-1\r\n", b"*-1\r\n", b"*0\r\n", b"$0\r\n\r\n", b"$6\r\n\r\n:1\r\n\r\n", PUSH,
    b"%1\r\n+k\r\n~2\r\n:1\r\n*1\r\n=5\r\ntxt:a\r\n", b"-ERR no\r\n", b",1.5\r\n",
]  # fmt: skip


def counted(*parts):
    counter = ReplyCounter()
    for part in parts:
        counter.add(part)
    return counter.count if counter.is_between_replies else None


def test_an_answer_may_break_off_and_be_split_at_any_byte():
    data = b"".join(VALUES)
    ends, counts = accumulate(map(len, VALUES)), accumulate(one != PUSH for one in VALUES)
    expected = {0: 0, **dict(zip(ends, counts, strict=True))}
    for end in range(len(data) + 1):
        assert counted(data[:end]) == expected.get(end)
        assert counted(*(data[at : at + 1] for at in range(end))) == expected.get(end)


def test_nothing_is_known_after_an_unknown_type_or_too_many_values():
    assert counted(b"|1\r\n", b"+OK\r\n") is None
    assert counted(b":1\r\n" * 200_000) is None
