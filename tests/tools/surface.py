"""Dumps a release's public interface as plain data, for compatibility checks.

    python -m tests.tools.surface > tests/golden/surface/VERSION.json

`losses` lists what a later tree has removed or changed; additions are allowed.
"""

from __future__ import annotations

import inspect
import json
import sys
from collections.abc import Callable, Iterator
from typing import Any

import click

import raftkv
from raftkv.cli.main import command as command_line
from raftkv.config.loader import MEMBER_KEYS, MISSING, SETTINGS
from raftkv.server.commands.registry import standard_commands

# Group -> name -> description.
Surface = dict[str, dict[str, Any]]
# The losses since the last release. The changelog gives the step for each.
ANNOUNCED: set[str] = set()
# The same for metrics.
REMOVED_METRICS: set[str] = set()


def surface() -> Surface:
    """Describe this tree."""
    return {
        "python": dict(_python_names()),
        "command line": dict(_command_lines(command_line, "raftkv")),
        "settings": {one.key: {"default": _default(one.default)} for one in SETTINGS.values()}
        | {f"members.{key}": {"default": ""} for key in MEMBER_KEYS},
        "commands": {
            spec.name: {
                "words": [spec.low, spec.high],
                "keys": [spec.first_key, spec.last_key, spec.key_step],
            }
            for spec in standard_commands().all()
        },
    }


def _default(value: object) -> str:
    return "required" if value is MISSING else repr(value)


# --------------------------------------------------------------------------- python


def _python_names() -> Iterator[tuple[str, Any]]:
    for name in raftkv.__all__:
        value = getattr(raftkv, name)
        if not inspect.isclass(value):
            yield name, {}
            continue
        bases = [one.__name__ for one in value.__mro__[1:] if one.__name__ in raftkv.__all__]
        yield name, {"is": bases, "parameters": _parameters(value)}
        for attribute in dir(value):
            if attribute.startswith("_") or hasattr(Exception, attribute):
                continue
            member = getattr(value, attribute)
            yield f"{name}.{attribute}", {"parameters": _parameters(member)}


def _text(default: object) -> str:
    """Describe a default; the `repr` of a sentinel has an address, which differs in each run."""
    return "<sentinel>" if type(default) is object else repr(default)


def _parameters(value: object) -> list[list[str]] | None:
    """Return each parameter's name, kind and default; None if the value is not callable."""
    if not callable(value):
        return None
    try:
        signature = inspect.signature(value)
    except ValueError:
        return None
    return [
        [one.name, one.kind.name, "" if one.default is one.empty else _text(one.default)]
        for one in signature.parameters.values()
        if one.name != "self"
    ]


# --------------------------------------------------------------------- command line


def _command_lines(command: click.Command, path: str) -> Iterator[tuple[str, Any]]:
    options = {}
    for one in command.params:
        kind = "flag" if getattr(one, "is_flag", False) else one.type.name
        for spelling in (*one.opts, *one.secondary_opts):
            options[spelling] = [one.param_type_name, kind, "required" if one.required else ""]
    yield path, {"parameters": options}
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            inner = command.get_command(context, name)
            assert inner is not None
            yield from _command_lines(inner, f"{path} {name}")


# ------------------------------------------------------------------------ comparing


def losses(then: Surface, now: Surface) -> Iterator[str]:
    """Yield everything in `then` that is missing or has changed meaning in `now`."""
    for group, names in then.items():
        for name, facts in names.items():
            if name not in now[group]:
                yield f"{group}: {name} is gone"
                continue
            for key, before in facts.items():
                after = now[group][name].get(key)
                if before != after:
                    for problem in _CHANGES[group, key](before, after):
                        yield f"{group}: {name}: {problem}"


def _changed(before: object, after: object) -> Iterator[str]:
    yield f"was {before}, is {after}"


def _other_default(before: str, after: str) -> Iterator[str]:
    if before != "required":
        yield from _changed(before, after)


def _lost_bases(before: list[str], after: list[str]) -> Iterator[str]:
    yield from (f"is no {name} any more" for name in before if name not in after)


def _fewer_words(before: list[int], after: list[int]) -> Iterator[str]:
    if after[0] > before[0] or after[1] < before[1]:
        yield f"took {before[0]} to {before[1]} words, takes {after[0]} to {after[1]}"


def _lost_parameters(
    before: list[list[str]] | None, after: list[list[str]] | None
) -> Iterator[str]:
    """Compare a function's parameters; every previously valid call must remain valid."""
    if before is None or after is None:
        yield "can be called or cannot, not as before"
        return
    known = {name: (place, kind, default) for place, (name, kind, default) in enumerate(after)}
    for place, (name, kind, default) in enumerate(before):
        if name not in known:
            yield f"parameter {name} is gone"
            continue
        place_now, kind_now, default_now = known.pop(name)
        if kind_now != kind and (kind, kind_now) != ("KEYWORD_ONLY", "POSITIONAL_OR_KEYWORD"):
            yield f"parameter {name} was {kind}, is {kind_now}"
        if kind == "POSITIONAL_OR_KEYWORD" and place_now != place:
            yield f"parameter {name} was number {place + 1}, is number {place_now + 1}"
        if default_now != default and (default or not default_now):
            yield f"parameter {name} was {default or 'required'}, is {default_now or 'required'}"
    for name, (_, kind, default) in known.items():
        if not default and not kind.startswith("VAR_"):
            yield f"parameter {name} is new and required"


def _lost_options(before: dict[str, list[str]], after: dict[str, list[str]]) -> Iterator[str]:
    """Compare options and arguments of the command line."""
    for name, facts in before.items():
        if name not in after:
            yield f"{name} is gone"
            continue
        kind, type_, need = after[name]
        # It may become optional.
        if [kind, type_] != facts[:2] or need not in (facts[2], ""):
            yield f"{name} was {' '.join(facts)}, is {' '.join(after[name])}"
    for name, facts in after.items():
        if name not in before and "required" in facts:
            yield f"{name} is new and required"


_CHANGES: dict[tuple[str, str], Callable[[Any, Any], Iterator[str]]] = {
    ("python", "is"): _lost_bases,
    ("python", "parameters"): _lost_parameters,
    ("command line", "parameters"): _lost_options,
    ("settings", "default"): _other_default,
    ("commands", "words"): _fewer_words,
    ("commands", "keys"): _changed,
}


def written(what: Surface) -> str:
    """Format a surface as JSON, with one line per name."""
    groups = []
    for group, names in what.items():
        lines = ",\n".join(
            f"  {json.dumps(name)}: {json.dumps(facts)}" for name, facts in sorted(names.items())
        )
        groups.append(f" {json.dumps(group)}: {{\n{lines}\n }}")
    return "{\n" + ",\n".join(groups) + "\n}\n"


if __name__ == "__main__":
    sys.stdout.write(written(surface()))
