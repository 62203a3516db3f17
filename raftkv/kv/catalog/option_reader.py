"""Reads the options of the search commands, which contain counted lists."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from raftkv.errors import CommandError

_SHOWN_BYTES_MAX: Final = 64
_NUMBER_BYTES_MAX: Final = 512
_NUMBER: Final = re.compile(rb"[+-]?((\d++\.?\d*+|\.\d++)(e[+-]?\d++)?|inf(inity)?)", re.IGNORECASE)


def shown(text: bytes) -> str:
    """Return the start of an argument, for an error message."""
    return " ".join(text[:_SHOWN_BYTES_MAX].decode(errors="replace").split())


def unsupported(what: str) -> CommandError:
    return CommandError(f"ERR raftkv does not support {what}")


def number_in(text: bytes) -> float | None:
    """Return the value of a decimal number or an infinity; None for any other text."""
    return float(text) if len(text) <= _NUMBER_BYTES_MAX and _NUMBER.fullmatch(text) else None


class OptionReader:
    """Consumes arguments from the front; true while some are left. Raises `CommandError`."""

    def __init__(self, arguments: Sequence[bytes]) -> None:
        self._arguments = arguments
        self._position = 0

    def __bool__(self) -> bool:
        return self._position < len(self._arguments)

    @property
    def is_at_count(self) -> bool:
        """Whether the next argument is a short series of digits."""
        word = self._arguments[self._position] if self else b""
        return len(word) <= _SHOWN_BYTES_MAX and word.isdigit()

    def value(self, option: str) -> bytes:
        if not self:
            raise CommandError(f"ERR Bad arguments for {option}: an argument is missing")
        self._position += 1
        return self._arguments[self._position - 1]

    def keyword(self, option: str) -> str:
        return shown(self.value(option)[:_SHOWN_BYTES_MAX].upper())

    def take(self, *keywords: str) -> str:
        """Consume and return the next argument if it is one of these; otherwise return ''."""
        word = self._arguments[self._position][:_SHOWN_BYTES_MAX] if self else b""
        if (keyword := word.upper().decode("latin-1")) not in keywords:
            return ""
        self._position += 1
        return keyword

    def choice(self, option: str, *supported: str) -> str:
        if (keyword := self.keyword(option)) not in supported:
            raise unsupported(f"{option} {keyword}, only {', '.join(supported)}")
        return keyword

    def integer(self, option: str, low: int = 0, high: int = 2**63 - 1) -> int:
        text = self.value(option)
        if len(text) > _SHOWN_BYTES_MAX or not text.isdigit() or not low <= int(text) <= high:
            raise CommandError(
                f"ERR Bad arguments for {option}: expected an integer from {low} to {high}"
            )
        return int(text)

    def number(self, option: str, high: float = 1e15) -> float:
        number = number_in(self.value(option))
        if number is None or not 0 <= number <= high:
            raise CommandError(
                f"ERR Bad arguments for {option}: expected a number from 0 to {high:g}"
            )
        return number

    def counted(self, option: str) -> tuple[bytes, ...]:
        """Consume a count, and return that many arguments."""
        return tuple([self.value(option) for _ in range(self.integer(option))])
