"""Every limit that users share goes through `raftkv.system.fair_share`.

Only a reader can tell who shares a limit. So `limits.toml` gives each limit of the node and the
gateway a scope, and a new limit fails here until it has one.
"""

import ast
import re
import tomllib
from dataclasses import fields
from pathlib import Path

from raftkv.config.limits import Limits
from tests.support.repo import modules

SCOPES = tomllib.loads(Path(__file__).with_name("limits.toml").read_text(encoding="utf-8"))
BUDGETS, COMMON = SCOPES["budget"], SCOPES["common"]
SOURCES = {
    name.removeprefix("raftkv."): path.read_text(encoding="utf-8")
    for name, path in modules().items()
    if re.match(r"raftkv\.(admin|gateway|kv|replica|search|server)\.", name)
}
# Durations are no resources.
LIMIT = re.compile(r"^(?!\w*(?:_MS|_S|TICKS)_MAX)_?(\w*_MAX(?:_DEFAULT)?)\b", re.MULTILINE)


def limits_in(sources):
    found = {f"{name}:{limit}" for name, text in sources.items() for limit in LIMIT.findall(text)}
    return found | {f"limits:{field.name}" for field in fields(Limits) if "max" in field.name}


def listed():
    """Return each `module:LIMIT` that has a scope, as often as it is listed."""
    lines = [line for scope in ("one", "work", "operator") for line in SCOPES[scope]]
    lines += [line for group in (*BUDGETS.values(), *COMMON.values()) for line in group]
    return [
        f"{line.partition(':')[0]}:{limit}"
        for line in lines
        for limit in line.split(":")[1].split()
    ]


def budget_names(text):
    if "fair_share" not in text:
        return []
    calls = [node for node in ast.walk(ast.parse(text)) if isinstance(node, ast.Call)]
    return [
        call.args[0].value
        for call in calls
        if getattr(call.func, "id", "") in ("Budget", "budget_of")
    ]


def test_every_limit_has_a_scope():
    assert limits_in(SOURCES) - set(listed()) == set()


def test_a_new_limit_would_be_noticed():
    source = "_TOPICS_MAX: Final = 1000\n_WAIT_MS_MAX = 5\n"
    assert limits_in({"server.topics": source}) - set(listed()) == {"server.topics:TOPICS_MAX"}


def test_no_scope_is_left_over():
    assert set(listed()) - limits_in(SOURCES) == set()


def test_the_listed_budgets_are_those_in_the_code():
    assert {name for text in SOURCES.values() for name in budget_names(text)} == set(BUDGETS)
