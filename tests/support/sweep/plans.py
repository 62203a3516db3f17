"""Selects which cases are sent in which context.

All cases in all contexts are about 400,000 requests, too many for a test. The long test distributes
the odd cases round-robin over the contexts.
"""

from __future__ import annotations

from itertools import cycle, islice
from random import Random

from raftkv.kv.catalog.table import ROWS
from tests.support.sweep.cases import NOT_UTF8, ODD_NUMBERS, Case, all_cases, cases_of
from tests.support.sweep.contexts import COMBINED, CONTEXTS, PLAIN, Context

Plan = dict[Context, list[Case]]
EVERYWHERE = (*CONTEXTS, *COMBINED)


def exhaustive_plan() -> Plan:
    """Return every case in every context."""
    others = [case for case in all_cases() if not _is_slow(case)]
    return dict.fromkeys(EVERYWHERE, others) | {PLAIN: all_cases()}


def full_plan() -> Plan:
    """Return every case plain, the examples in all `CONTEXTS`, and the odd cases in some."""
    plan: Plan = {context: [] for context in EVERYWHERE}
    for row in ROWS:
        # Shuffle per command, so that adding a command does not affect the others.
        turns = cycle(Random(row.name).sample(EVERYWHERE[1:], len(EVERYWHERE) - 1))
        for number, case in enumerate(cases_of(row)):
            others = CONTEXTS[1:] if case.odd is None else islice(turns, _share(case, number))
            for context in (PLAIN, *others):
                plan[context].append(case)
    return plan


def _share(case: Case, number: int) -> int:
    """Return how many contexts an odd case gets besides the plain one."""
    if _is_slow(case):
        return 0
    if case.odd in ODD_NUMBERS:
        # The parser handles most numbers, identically in every context.
        return int(number % 3 == 0)
    return 2 if case.odd == NOT_UTF8 else 1


def short_plan() -> Plan:
    """Return two cases of each command, one of them not UTF-8, each in one context."""
    plan: Plan = {context: [] for context in EVERYWHERE}
    for row in ROWS:
        dice = Random(row.name)
        cases = [case for case in cases_of(row) if not _is_slow(case)]
        binary = [case for case in cases if case.odd == NOT_UTF8] or cases
        for case in dict.fromkeys((dice.choice(binary), dice.choice(cases))):
            plan[dice.choice(EVERYWHERE)].append(case)
    return plan


def _is_slow(case: Case) -> bool:
    """Whether the case may be a failed login, which makes the node delay its replies."""
    return case.row.name in ("AUTH", "HELLO") and case.odd is not None
