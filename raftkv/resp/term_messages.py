"""The encoding of a gateway's questions for the terms of nodes, and of their answers.

Both are MESSAGE frames of a trunk. Each decoder raises `ProtocolError` for a malformed body.
"""

from __future__ import annotations

from typing import Final

import msgspec

from raftkv.errors import ProtocolError
from raftkv.types.term_report import TermReport

_ENCODER: Final = msgspec.msgpack.Encoder()
_QUESTION: Final = msgspec.msgpack.Decoder(int)
_ANSWER: Final = msgspec.msgpack.Decoder(tuple[int, TermReport])
_REPORT: Final = msgspec.msgpack.Decoder(TermReport)


def encode_question(number: int) -> bytes:
    return _ENCODER.encode(number)


def encode_answer(number: int, report: TermReport) -> bytes:
    return _ENCODER.encode((number, report))


def encode_report(report: TermReport) -> bytes:
    """Return the body of an UNCONFIRMED frame."""
    return _ENCODER.encode(report)


def decode_question(body: bytes) -> int:
    return _decode(_QUESTION, body)


def decode_answer(body: bytes) -> tuple[int, TermReport]:
    return _decode(_ANSWER, body)


def decode_report(body: bytes) -> TermReport:
    return _decode(_REPORT, body)


def _decode[T](decoder: msgspec.msgpack.Decoder[T], body: bytes) -> T:
    try:
        return decoder.decode(body)
    except (msgspec.DecodeError, UnicodeError) as error:
        raise ProtocolError(f"invalid message about a term: {error}") from None
