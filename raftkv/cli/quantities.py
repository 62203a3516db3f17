"""The type of the options that take a size or a period."""

from __future__ import annotations

import contextlib
from typing import Final

import click


class Quantity(click.ParamType):  # type: ignore[type-arg]  # not generic in Click 8.1
    """A number with a suffix, converted to a `unit` of `config.units`."""

    name = "text"

    def __init__(self, unit: str, minimum: int, expected: str) -> None:
        self._unit, self._minimum, self._expected = unit, minimum, expected

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> int:
        from raftkv.config.units import parse_quantity

        with contextlib.suppress(ValueError):
            number = value if isinstance(value, int) else parse_quantity(str(value), self._unit)
            if number >= self._minimum:
                return number
        raise click.BadParameter(f"must be {self._expected}; got {value!r}", ctx, param)


SIZE: Final = Quantity("bytes", 0, "a size such as 64mb")
POSITIVE_SIZE: Final = Quantity("bytes", 1, "a size above 0, such as 200mb")
PERIOD_MS: Final = Quantity("period", 1, "a period with s, min, h, d or w, such as 14d")
