"""Generates transactions: MULTI with and without WATCH, scripts, KV TXN and IFEQ.

A watch is a value and modify revision that some client once read. No value is written twice, so the
revision is unchanged exactly if the value is, and the checker treats a watch as a comparison of the
value. Watches may be old, or predate a leader change. A watch of a missing key may fail although
the key is missing again, and must fail if some client has since seen the key.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from raftkv.kv.apply.transactions import MISSING_SINCE
from raftkv.kv.catalog.opcodes import (
    Command,
    CompareTarget,
    Comparison,
    Opcode,
    ScriptKind,
    ValueCondition,
)
from tests.support.kv.commands import counted
from tests.support.linearizability.history import Value
from tests.support.sim.steps.base import Step, members_of, plain

# Runs the given commands if the given keys hold the expected strings. As in most scripts, its
# writes depend on its reads. The first call makes it fail on a full store before it has any effect,
# instead of halfway.
_SCRIPT = b"""
redis.call('SETRANGE', 'none', 0, '')
local at, results = 2, {}
for _ = 1, ARGV[1] do
  if redis.call('GET', ARGV[at]) ~= (ARGV[at + 1] ~= '' and ARGV[at + 1]) then return false end
  at = at + 2
end
while ARGV[at] do
  results[#results + 1] = redis.call(unpack(ARGV, at + 1, at + ARGV[at]))
  at = at + ARGV[at] + 1
end
return results"""
_NAMES = {int(Opcode.SET): b"SET", int(Opcode.GET): b"GET", int(Opcode.DEL): b"DEL"}


class _Seen(NamedTuple):
    value: str | None
    revision: int


class TransactionAsker:
    """Generates transactions on the keys of a group.

    Args:
        dice: Random generator.
        new_value: Returns a value that was never written before.
    """

    def __init__(self, dice: random.Random, new_value: Callable[[], str]) -> None:
        self._dice = dice
        self._new_value = new_value
        self._seen: dict[str, dict[str, _Seen]] = {}
        # For each key, the token of a time when it was missing before it was seen to exist.
        self._outdated: dict[str, int] = {}

    def learn(self, command: Command, result: Any) -> None:
        """Remember the values and revisions that a transaction read."""
        if command[0] != Opcode.EXEC or not isinstance(result, list) or not result:
            return
        *_, last = _commands_of(command)
        if last[0] in (Opcode.WATCH_TOKENS, Opcode.REVISIONS) and isinstance(result[-1], list):
            for name, value, revision in zip(last[1:], result, result[-1], strict=False):
                key = name.decode()
                group = key.rpartition(":")[0]
                told = None if value is None else value.decode()
                seen = self._seen.setdefault(group, {})
                if told and key in seen and 0 <= seen[key].revision - MISSING_SINCE < revision:
                    self._outdated[key] = seen[key].revision
                seen[key] = _Seen(told, revision)

    def ask(self, group: str) -> Step:
        """Return the next transaction."""
        makers = (
            self._observe, self._watched, self._plain_multi, self._compared, self._set_if,
            self._script,
        )  # fmt: skip
        (maker,) = self._dice.choices(makers, (22, 30, 14, 12, 8, 14))
        return maker(group)

    def _observe(self, group: str) -> Step:
        keys = self._dice.sample(members_of(group), self._dice.choice((1, 2, 3)))
        words = [key.encode() for key in keys]
        inside: list[Command] = [(Opcode.GET, word) for word in words]
        inside.append((Opcode.WATCH_TOKENS, *words))
        return Step(
            "transaction",
            tuple(keys),
            tuple(("get", key) for key in keys),
            (Opcode.EXEC, 0, *counted(inside)),
            lambda reply: plain(reply[:-1]),
        )

    def _watched(self, group: str) -> Step:
        seen = self._seen.get(group)
        if not seen:
            return self._observe(group)
        watched = self._dice.sample(sorted(seen), self._dice.randint(1, min(2, len(seen))))
        pairs: list[bytes | int] = []
        checks: list[tuple[Value, ...]] = []
        for key in watched:
            value, token = seen[key]
            if token < MISSING_SINCE:
                checks.append(("check", key, value))
            elif key in self._outdated:
                token = self._outdated.pop(key)
                checks.append(("check", key, "never written"))
            else:
                checks.append(("check", key, None, "may fail"))
            pairs += (key.encode(), token)
        return self._made(
            group,
            checks,
            lambda inside: (Opcode.EXEC, len(watched), *pairs, *counted(inside)),
            plain,
        )

    def _plain_multi(self, group: str) -> Step:
        return self._made(group, [], lambda inside: (Opcode.EXEC, 0, *counted(inside)), plain)

    def _script(self, group: str) -> Step:
        seen = self._seen.get(group, {})
        checked = self._dice.sample(sorted(seen), self._dice.randint(0, min(2, len(seen))))
        words: list[bytes] = [b"%d" % len(checked)]
        for key in checked:
            words += (key.encode(), (seen[key].value or "").encode())

        def wrap(inside: Sequence[Command]) -> Command:
            for opcode, *arguments in inside:
                words.extend((b"%d" % (1 + len(arguments)), _NAMES[int(opcode)], *arguments))
            return (Opcode.EVAL, int(ScriptKind.TEXT), _SCRIPT, 0, *words)

        return self._made(group, [("check", key, seen[key].value) for key in checked], wrap, plain)

    def _compared(self, group: str) -> Step:
        known = [(key, one.value) for key, one in self._seen.get(group, {}).items() if one.value]
        if not known:
            return self._plain_multi(group)
        key, value = self._dice.choice(known)
        compare = (key.encode(), CompareTarget.VALUE, Comparison.EQUAL, value.encode())
        return self._made(
            group,
            [("check", key, value)],
            lambda inside: (Opcode.TXN, 1, *compare, *counted(inside), *counted([])),
            lambda reply: plain(reply[1]) if reply[0] else None,
        )

    def _set_if(self, group: str) -> Step:
        known = [(key, one.value) for key, one in self._seen.get(group, {}).items() if one.value]
        if not known:
            return self._observe(group)
        key, value = self._dice.choice(known)
        condition = (int(ValueCondition.EQUAL), value.encode())
        if self._dice.random() < 0.3:
            command: Command = (Opcode.DELEX, key.encode(), *condition)
            steps = (("check", key, value), ("del", key))
            return Step(
                "transaction", (key,), steps, command, lambda reply: (1, 1) if reply else None
            )
        new = self._new_value()
        command = (Opcode.SET_IF, *condition, key.encode(), new.encode(), 0, None, None, b"set")
        return Step("cas", (key,), (value, new), command, lambda reply: int(reply is not None))

    def _made(
        self,
        group: str,
        checks: list[tuple[Value, ...]],
        wrap: Callable[[Sequence[Command]], Command],
        convert: Callable[[Any], Any],
    ) -> Step:
        """Build a transaction of random commands, guarded by `checks`."""
        steps: list[tuple[Value, ...]] = []
        inside: list[Command] = []
        for _ in range(self._dice.choice((1, 2, 2, 3))):
            key = self._dice.choice(members_of(group))
            kind = self._dice.choice(("set", "set", "get", "del"))
            if kind == "set":
                value = self._new_value()
                steps.append(("set", key, value))
                inside.append((Opcode.SET, key.encode(), value.encode()))
            else:
                steps.append((kind, key))
                opcode = Opcode.GET if kind == "get" else Opcode.DEL
                inside.append((opcode, key.encode()))
        keys = dict.fromkeys(str(step[1]) for step in (*checks, *steps))
        passed = (1,) * len(checks)

        def told(reply: Any) -> Any:
            results = convert(reply)
            # Transactions here are never empty, so an empty result means a null reply.
            return (*passed, *results) if results else None

        return Step("transaction", tuple(keys), (*checks, *steps), wrap(inside), told)


def _commands_of(command: Command) -> list[Command]:
    """Return the commands inside an EXEC."""
    position = 2 + 2 * command[1]
    commands = []
    for _ in range(command[position]):
        size = command[position + 1]
        commands.append(command[position + 2 : position + 2 + size])
        position += 1 + size
    return commands
