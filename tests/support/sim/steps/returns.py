"""Generates pops that are undone later, among other commands on the same list or sorted set."""

from __future__ import annotations

import random
from collections import defaultdict
from functools import partial
from typing import Any

from raftkv.kv.apply.returned_pops import return_command
from raftkv.kv.catalog.opcodes import Command, Opcode
from tests.support.linearizability.history import Value
from tests.support.sim.steps.base import Maker, Mix, Step, Steps, across, on_key, plain
from tests.support.sim.steps.lists import ListSteps
from tests.support.sim.steps.sorted_sets import SortedSetSteps

RETURN_FAMILIES = ("returned list", "returned set")


def held_of(key: str) -> str:
    """Return the key under which the model keeps what may return to a key."""
    return f"{key}:held"


class ReturnSteps(Steps):
    """Collections so short that pops often empty them."""

    def __init__(self, dice: random.Random) -> None:
        super().__init__(dice)
        self._lists, self._sets = ListSteps(dice), SortedSetSteps(dice)
        self._asked: list[tuple[Command, str, str]] = []
        self._returns: list[Step] = []
        self._planned: defaultdict[str, list[Step]] = defaultdict(list)

    def families(self) -> dict[str, Mix]:
        def mix(add: Maker, read: Maker, one: Opcode, many: Opcode, *ends: str) -> Mix:
            makers: Mix = [
                (add, 24), (read, 5), (partial(self._take, one, many, ends), 30),
                (partial(self._give_back, add), 24), (self._expire, 15), (self._del, 2),
            ]  # fmt: skip
            return [(partial(self._planned_or, maker), weight) for maker, weight in makers]

        lists, sets = self._lists, self._sets
        mixes = (
            mix(lists._push, lists._whole, Opcode.LIST_POP_FIRST, Opcode.LMPOP, "left", "right"),
            mix(sets._add, sets._whole, Opcode.ZPOP_FIRST, Opcode.ZMPOP, "lowest", "highest"),
        )
        return dict(zip(RETURN_FAMILIES, mixes, strict=True))

    def last_reads(self, family: str, key: str) -> list[Step]:
        return [(self._lists if "list" in family else self._sets)._whole(key)]

    def _take(self, one: Opcode, many: Opcode, ends: tuple[str, ...], key: str) -> Step:
        end, count, ticket = self._dice.randrange(2), self._dice.choice((0, 2, 3)), self._value()
        pop = (int(many), end, count) if count else (int(one), end)
        command = (Opcode.POP_TRACED, *pop, key.encode())
        self._asked.append((command, key, ticket))

        def taken(reply: Any) -> Value:
            if not isinstance(told := plain(reply), tuple):
                return told
            _, *popped = told[0]
            return popped[0] if count else (popped[0] if len(popped) == 1 else tuple(popped),)

        arguments = (held_of(key), ticket, ends[end], count or 1)
        return across("take", key, arguments, command, (held_of(key),), taken)

    def learn(self, command: Command, reply: Any) -> None:
        """Prepare the return of what a command has taken."""
        if command[0] is Opcode.POP_TRACED and isinstance(reply, list) and reply:
            key, ticket = next(asked[1:] for asked in reversed(self._asked) if asked[0] is command)
            undo = return_command(reply[1], reply[0])
            step = across("giveback", key, (held_of(key), ticket), undo, (held_of(key),))
            self._returns.append(step)
            if self._dice.random() < 0.3 and command[1] in (Opcode.ZPOP_FIRST, Opcode.ZMPOP):
                # A member is added again before it returns.
                again = self._sets._add_with(key, (), [(undo[-1].decode(), 10)])
                self._planned[key] += [again, self._returns.pop(), self._sets._whole(key)]

    def _ttl_ms(self) -> int:
        return self._dice.choice((800, 20_000, 60_000))

    def _planned_or(self, otherwise: Maker, key: str) -> Step:
        return self._planned[key].pop(0) if self._planned[key] else otherwise(key)

    def _give_back(self, otherwise: Maker, key: str) -> Step:
        """Return an earlier pop from any key. Some are kept back, so that they outlast a flush."""
        if len(self._returns) <= self._dice.randrange(4):
            return otherwise(key)
        step = self._returns.pop(self._dice.randrange(len(self._returns)))
        if step.keys[0] == key and self._dice.random() < 0.5:
            self._planned[key].append(on_key("pttl", key, (), (Opcode.PTTL, key.encode())))
        return step
