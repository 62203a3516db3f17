"""Generates random arguments: keys of the right type, elements and options.

The result depends only on the seed and the types of the keys, so a seed can be replayed. Counts how
often each option was used, and how often a key had the type that its command expects.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from random import Random

from raftkv.kv.catalog.table import ROWS

KEYS = [b"a", b"b", b"c", b"d", b"{t}x", b"{t}y", b"", b"\x00\xff\r\n"]
ELEMENTS = [b"m%d" % number for number in range(12)] + [
    b"", b"0", b"-1", b"7", b"12", b"3.5", b"\x00\x01\xfe", b"x" * 70, b"9223372036854775807",
]  # fmt: skip
INTEGERS = [b"0", b"1", b"-1", b"2", b"3", b"5", b"-2", b"-7", b"100"]
BAD_INTEGERS = [b"x", b"", b"1.5", b"9223372036854775808", b"9223372036854775807", b" 1"]
FLOATS = [b"0", b"1", b"-2.5", b"0.1", b"1e2", b"-1e-3", b"3.0e3", b"0.3333333333", b"7", b"-3"]
BAD_FLOATS = [b"nan", b"x", b"", b"inf", b"-inf", b"1e400", b"0x1p3"]
PATTERNS = [b"*", b"m*", b"?", b"[0-9]*", b"m1?", b"*x", b"[^m]*", b"\\m*", b""]
BLOCKING = frozenset(row.name.encode() for row in ROWS if "blocking" in row.flags)

HIT_SHARE = 0.9
BAD_SHARE = 0.03
# Share of requests that get a missing or extra argument, to provoke errors.
SPOILED_SHARE = 0.02

Words = list[bytes]


class Draw:
    """The random generator for one sequence of requests.

    Attributes:
        random: The underlying generator.
        options: (command, option) -> how often it was generated.
        hits, misses: How often commands got a key of the right or the wrong type.
    """

    def __init__(self, seed: int, type_of: Callable[[bytes], str]) -> None:
        self.random = Random(seed)
        self.options: Counter[tuple[str, str]] = Counter()
        self.hits = self.misses = 0
        self._type_of = type_of
        self._name = ""

    def begin(self, name: str) -> None:
        """Count the following options for this command."""
        self._name = name

    def pick(self, values: Sequence[bytes]) -> bytes:
        return self.random.choice(values)

    def chance(self, share: float) -> bool:
        """Return True with the given probability."""
        return self.random.random() < share

    def key(self, wanted: str) -> bytes:
        """Return a key, usually of the given type; `any` accepts every type."""
        held = {key: self._type_of(key) for key in KEYS}
        fitting = [
            key for key in KEYS if held[key] == wanted or (wanted == "any" and held[key] != "none")
        ]
        if fitting and self.chance(HIT_SHARE):
            chosen = self.pick(fitting)
        else:
            free = [key for key in KEYS if held[key] in ("none", wanted)]
            chosen = self.pick(free if free and self.chance(HIT_SHARE) else KEYS)
        self.hits += chosen in fitting
        self.misses += chosen not in fitting
        return chosen

    def target(self) -> bytes:
        """Return a destination key of any type."""
        return self.pick(KEYS)

    def keys(self, wanted: str, most: int = 3) -> Words:
        """Return one or more keys, usually of the given type."""
        return [self.key(wanted) for _ in range(self.random.randint(1, most))]

    def counted_keys(self, wanted: str, most: int = 3) -> Words:
        """Return a key count, which is rarely wrong, followed by the keys."""
        keys = self.keys(wanted, most)
        return [self.number_of(len(keys)), *keys]

    def number_of(self, count: int) -> bytes:
        """Return the argument that counts the following ones; it is rarely wrong."""
        return self.pick([b"0", b"-1", b"9", b"x"]) if self.chance(BAD_SHARE) else b"%d" % count

    def element(self) -> bytes:
        """Return a field, member, element or value."""
        if self.chance(0.02):
            return b"r%d" % self.random.randrange(2000)
        return self.pick(ELEMENTS)

    def elements(self, most: int = 4) -> Words:
        """Return one or a few elements, occasionally many."""
        if self.chance(0.01):
            return [b"r%d" % number for number in range(self.random.choice([140, 400]))]
        return [self.element() for _ in range(self.random.randint(1, most))]

    def integer(self) -> bytes:
        """Return a small integer, or rarely another value."""
        return self.pick(BAD_INTEGERS if self.chance(BAD_SHARE) else INTEGERS)

    def decimal(self) -> bytes:
        """Return a decimal number, or rarely another value."""
        return self.pick(BAD_FLOATS if self.chance(BAD_SHARE) else FLOATS)

    def timeout(self) -> bytes:
        """Return a negligibly short timeout, or rarely another value."""
        if self.chance(BAD_SHARE):
            return self.pick([b"-1", b"x", b"", b"nan", b"inf", b"1e300", b"99999999999999999999"])
        return self.pick([b"0.001", b"0.0011", b"1e-3", b"0x1p-10"])

    def count(self) -> bytes:
        """Return a count, or rarely an invalid one."""
        return self.pick([*BAD_INTEGERS, b"0", b"-3"] if self.chance(0.1) else [b"1", b"2", b"7"])

    def option(self, *words: bytes, share: float = 0.3) -> Words:
        """Return an option with its values, or nothing."""
        if not self.chance(share):
            return []
        self.options[self._name, words[0].decode()] += 1
        first = words[0].lower() if self.chance(0.1) else words[0]
        return [first, *words[1:]]

    def one_of(self, *choices: Words, share: float = 0.5) -> Words:
        """Return one of several options, each with its values, or nothing."""
        return self.option(*self.random.choice(choices), share=share)

    def always_one_of(self, *choices: bytes) -> bytes:
        """Return one of the tokens of a required choice."""
        return self.one_of(*([choice] for choice in choices), share=1)[0]

    def shuffled(self, *options: Words) -> Words:
        """Return the options in random order."""
        chosen = [option for option in options if option]
        self.random.shuffle(chosen)
        return [word for option in chosen for word in option]

    def spoiled(self, request: Words) -> Words:
        """Return the request, rarely with one argument missing or added."""
        if not self.chance(SPOILED_SHARE) or len(request) < 2:
            return request
        position = self.random.randrange(1, len(request) + 1)
        if self.chance(0.5):
            # A number could become a timeout, and 0 would make Redis wait for ever.
            extra = b"x" if request[0] in BLOCKING else self.element()
            if request[0].upper() in (b"ZRANK", b"ZREVRANK"):
                # Redis 7.0 has no room for WITHSCORE, so it words this error differently.
                return request
            return [*request[:position], extra, *request[position:]]
        return request[: len(request) - 1]
