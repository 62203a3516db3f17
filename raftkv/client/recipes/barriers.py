"""Polling for a key to change, as barriers and election observers do."""

from __future__ import annotations

from raftkv.client.commands import Text, build_exists
from raftkv.client.conversations import Ask, Environment, Steps, poll
from raftkv.client.recipes.locks import Holding, read_holding


def until_gone(key: Text, *, end_s: float | None, env: Environment) -> Steps[bool]:
    """Wait until a key does not exist; return False on timeout."""

    def look() -> Steps[bool | None]:
        exists = yield Ask(build_exists(key))
        return None if exists else True

    return (yield from poll(look, end_s=end_s, env=env)) is not None


def until_holder_changes(
    key: Text, known: Holding[bytes] | None, *, end_s: float | None, env: Environment
) -> Steps[Holding[bytes] | None]:
    """Wait until a key has a holder or value other than `known`; return None on timeout."""

    def look() -> Steps[Holding[bytes] | None]:
        holding = yield from read_holding(key)
        return None if holding == known else holding

    return (yield from poll(look, end_s=end_s, env=env))
