"""A parsed path, and its form in the log: MessagePack of `[text, is legacy, steps]`.

A step is `[descends, selector, ...]`. Selectors, tests and operands are arrays that begin with one
of the codes below.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple

import msgspec

type Term = Sequence[Any]

# Selectors.
NAME: Final = 0  # the canonical text of a name, with its colon
INDEX: Final = 1  # an index
SLICE: Final = 2  # start or nil, end or nil, step
WILDCARD: Final = 3
FILTER: Final = 4  # a test
# Tests.
ANY: Final = 5  # test, ...
ALL: Final = 6  # test, ...
NOT: Final = 7  # a test
EXISTS: Final = 8  # an operand
EQUAL: Final = 9  # this and the next two: two operands
LESS: Final = 10
AT_MOST: Final = 11
# Operands.
LITERAL: Final = 12  # canonical text
FROM_CURRENT: Final = 13  # steps
FROM_ROOT: Final = 14  # steps


class Path(NamedTuple):
    """A parsed path.

    Attributes:
        text: As the client wrote it, as a canonical JSON string.
        is_legacy: Commands reply with one value, instead of a list of matches.
        steps: Empty for the root.
    """

    text: bytes
    is_legacy: bool
    steps: list[Any]

    @property
    def is_static(self) -> bool:
        """Whether it has only single names and indexes."""
        return all(len(one) == 2 and not one[0] and one[1][0] <= INDEX for one in self.steps)

    def packed(self) -> bytes:
        return msgspec.msgpack.encode(self)


_decode: Final = msgspec.msgpack.Decoder(Path).decode


@lru_cache(maxsize=32)
def unpack_path(operand: bytes) -> Path:
    return _decode(operand)
