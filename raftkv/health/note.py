"""A finding for the operator. Every command imports this, so it imports nothing."""

from __future__ import annotations

from typing import NamedTuple


class Note(NamedTuple):
    """A finding, and what to do about it."""

    text: str
    remedy: str = ""

    def as_json(self) -> dict[str, str | None]:
        return {"message": self.text, "remedy": self.remedy or None}
