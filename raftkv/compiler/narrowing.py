"""Refuses code that relies on the narrowed type of an attribute after a call.

After `if self.x is None` or `self.x = None`, mypy assumes that no call changes `x`. mypyc turns
that assumption into a check, which raises where the interpreter would go on. Such checks are found
in mypyc's listing of its intermediate code. Narrowed bools and enums need no check at run time.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from raftkv.compiler.rewrite import UncompilableError

# Attributes that no call in the function changes, unless the interpreter would raise too.
REVIEWED: Final = frozenset({
    "BatchClock._advance: _time",
    "Batches.take_tried: spent",
    "ClientConnection._handle_incomplete: error",
    "CommandSpec.make_internal_form: internal_form",
    "CommandSpec.make_long_form: long_form",
    "DiskSpaceGuard._has_room: retry_ms",
    "DiskSpaceGuard.prepare: retry_ms",
    "LinkTimers.end_round_trip: _pinged_s",
    "Membership.counts: hello",
    "MultiExec._execute: local_commands",
    "PeerMesh.set_members: peer",
    "RequestPipeline.run_finished: local_commands",
    "Sessions._note: _saved",
    "SlowlogSampler.look: slow_ms",
    "Snapshotter._confirm: written_ms",
    "Tracer._follow_entry: index",
    "_own_session: owner",
    "xsetid: removed",
})  # fmt: skip

_DECLARATION: Final = re.compile(r"([\w, ]+) :: (.*)")
_NAME: Final = re.compile(r"(r\d+) = '(\w+)'$")
_LOAD: Final = re.compile(r"(r\d+) = (?:borrow )?(?:\w+\.|CPyObject_GetAttr\(\w+, )(\w+)\)?$")
_STORE: Final = re.compile(r"\w+\.(\w+) = |r\d+ = PyObject_SetAttr\(\w+, (\w+)")
_CHECK: Final = re.compile(r"r\d+ = (?:borrow )?(?:cast|unbox)\((.*), (r\d+)\)$")
_COMPARISON: Final = re.compile(r"r\d+ = (r\d+) [!=]= ")
_PRIMITIVE: Final = r"_?C?Py(?!Object_(Vectorcall|Call)|Iter_)|RaftKv_|(cast|box|unbox)\("
_CALL: Final = re.compile(rf"(r\d+ = )?(?!{_PRIMITIVE})[\w.]+\(")


@dataclass
class _Access:
    """A read or an assignment of an attribute; `demanded` is the type that a read must have."""

    attribute: str
    declared: str = ""
    demanded: str = ""


def check(listing: str) -> None:
    """Check the content of mypyc's `ops.txt`.

    Raises:
        UncompilableError: Names each suspect that is not in `REVIEWED`.
    """
    if found := sorted(set(suspects(listing)) - REVIEWED):
        raise UncompilableError(
            "mypyc assumes that calls leave the narrowed type of these attributes alone; use a "
            "local variable, or add them to REVIEWED in raftkv/compiler/narrowing.py:\n"
            + "\n".join(found)
        )


def suspects(listing: str) -> Iterator[str]:
    """Yield `function: attribute` for each narrowed read that may follow a call."""
    functions = [list(map(str.strip, text.split("\n"))) for text in f"\n{listing}".split("\ndef ")]
    parsed = [(lines, _accesses(lines)) for lines in functions]
    # The listing does not give the declared types of interpreted classes, so these go by name.
    unions = {
        one.attribute for _, found in parsed for one in found.values() if "union" in one.declared
    }
    for lines, accesses in parsed:
        name = lines[0].partition("(")[0]
        for position, read in accesses.items():
            is_narrow = read.declared != "object" or read.demanded == "None"
            if read.demanded and (is_narrow or read.attribute in unions):
                if _follows_call(lines, accesses, position):
                    yield f"{name}: {read.attribute}"


def _accesses(lines: list[str]) -> dict[int, _Access]:
    """Return the accesses of a function by their positions in `lines`."""
    types: dict[str, str] = {}
    names: dict[str, str] = {}
    reads: dict[str, _Access] = {}
    accesses: dict[int, _Access] = {}
    for position, line in enumerate(lines):
        if found := _NAME.match(line):
            names[found[1]] = found[2]
        elif (found := _LOAD.match(line)) and not found[2].startswith("__mypyc_"):
            read = _Access(names.get(found[2], found[2]), types[found[1]])
            accesses[position] = reads[found[1]] = read
        elif found := _STORE.match(line):
            accesses[position] = _Access(found[1] or names.get(found[2], ""))
        elif (found := _CHECK.match(line)) and found[2] in reads:
            read = reads.pop(found[2])
            if read.declared == "object" and found[1].startswith("union"):
                read.declared = found[1]
            else:
                read.demanded = found[1]
        elif found := _COMPARISON.match(line):
            reads.pop(found[1], None)
        elif found := _DECLARATION.match(line):
            types.update(dict.fromkeys(found[1].split(", "), found[2]))
    return accesses


def _follows_call(lines: list[str], accesses: dict[int, _Access], read: int) -> bool:
    """Whether a call lies on some path to a read from the access that narrowed it."""
    jumps = defaultdict(list)
    for position, line in enumerate(lines):
        if "goto" in line:
            for label in re.findall(r"goto (L\d+)", line):
                jumps[label].append(position)
    attribute = accesses[read].attribute
    origins = {
        at for at, one in accesses.items() if one.attribute == attribute and not one.demanded
    }
    pending, seen = [(read - 1, False)], set()
    while pending:
        position, has_called = state = pending.pop()
        if state in seen or position < 0:
            continue
        seen.add(state)
        line = lines[position]
        if position in origins:
            if has_called:
                return True
        elif "= __mypyc_self__.__mypyc_next_label__" in line and origins:
            return True  # A generator was suspended.
        elif label := re.match(r"(L\d+):", line):
            pending += [(jump, has_called) for jump in jumps[label[1]]]
            if not lines[position - 1].startswith(("if ", "goto ", "return ", "unreachable")):
                pending.append((position - 1, has_called))
        else:
            pending.append((position - 1, has_called or bool(_CALL.match(line))))
    return False
