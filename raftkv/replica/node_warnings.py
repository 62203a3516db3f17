"""Holds the status warnings that the node and the server report to the replica."""

from __future__ import annotations

from typing import Literal

Kind = Literal["certificate", "memory", "password", "peer"]


class Warnings:
    """The current warning of each kind, as reported by the node and the server."""

    def __init__(self) -> None:
        self._texts: dict[Kind, str] = {}

    def report(self, kind: Kind, text: str) -> bool:
        """Set a warning, or clear it with an empty text; return whether it was newly raised."""
        is_new = bool(text) and not self.text(kind)
        self._texts[kind] = text
        return is_new

    def text(self, kind: Kind) -> str:
        """Return the warning of this kind; empty if there is none."""
        return self._texts.get(kind, "")
