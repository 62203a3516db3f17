"""Parses numbers with a unit, such as `100mb` and `1.5s`.

Source: the size units are those of redis.conf, where `k` is 1000 and `kb` is 1024.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from fractions import Fraction

_QUANTITY = re.compile(r"(-?[0-9](?:_?[0-9]){0,30}(?:\.[0-9]{1,30})?) *([a-z/]*)")
_SIZES = {"b": 1} | {
    prefix + ending: base**power
    for power, prefix in enumerate("kmgt", 1)
    for ending, base in (("", 1000), ("b", 1024), ("i", 1024), ("ib", 1024))
}
_MILLISECONDS = {"ms": 1, "s": 1000, "m": 60_000, "min": 60_000, "h": 3_600_000, "d": 86_400_000}
# For the unit of a setting: the suffixes that it accepts, and their values in that unit.
_SUFFIXES: Mapping[str, Mapping[str, int | Fraction]] = {
    "bytes": _SIZES,
    "bytes/s": _SIZES | {f"{name}/s": size for name, size in _SIZES.items()},
    "ms": _MILLISECONDS,
    "s": {name: Fraction(count, 1000) for name, count in _MILLISECONDS.items()},
    # Milliseconds for which data is kept. `14` may mean days and `1m` a month, so neither is read.
    "period": {name: _MILLISECONDS[name] for name in ("s", "min", "h", "d")} | {"w": 604_800_000},
}
_EXAMPLES = {"bytes": "64kb or 100mb", "bytes/s": "64kb or 100mb", "ms": "100ms or 2s", "s": "5min"}


def parse_quantity(text: str, unit: str) -> int:
    """Parse a number with an optional suffix, such as `100mb`, and convert it to `unit`.

    Raises:
        ValueError: The text is invalid. The message is worded to be appended to the text.
    """
    found = _QUANTITY.fullmatch(text.strip().lower())
    factors = {**({} if unit == "period" else {"": 1}), **_SUFFIXES.get(unit, {})}
    # Without a unit, the point in 1.000 may separate thousands.
    if found is None or found[2] not in factors or ("." in found[1] and not found[2]):
        if unit not in _EXAMPLES:
            raise ValueError("is a string, not an integer")
        raise ValueError(f"is not an integer or a quantity such as {_EXAMPLES[unit]}")
    count = Fraction(found[1].replace("_", "")) * factors[found[2]]
    if count.denominator != 1 and not unit.startswith("bytes"):
        raise ValueError(f"is not a whole number of {unit}")
    return int(count)
