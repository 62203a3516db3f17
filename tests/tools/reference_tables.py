"""Generates tables from the code for hand-written pages.

A page requests a table of `TABLES` with two comments, and `python -m tests.tools.reference_pages`
replaces the lines between them:

    <!-- generated: metrics -->
    <!-- end generated -->

To change a row, edit the help text or docstring that it comes from.
"""

from __future__ import annotations

import enum
import inspect
import re
import sys
import textwrap
from collections.abc import Callable, Iterable, Iterator
from itertools import groupby
from typing import get_args

import click
import msgspec

import raftkv
from raftkv.cli.gateway_port import GATEWAY_METRICS
from raftkv.cli.main import command as raftkv_command
from raftkv.engine.messages import Message
from raftkv.gateway.statistics import CLOSE_REASONS, RELAY_REASONS
from raftkv.kv.apply import (
    dispatch,
)
from raftkv.kv.catalog.table import Opcode
from raftkv.lab.scenarios import SCENARIOS
from raftkv.observe.health_watch import MEMORY_METRICS
from raftkv.observe.prometheus_metrics import HISTOGRAMS, LABELLED_METRICS, STATUS_METRICS
from raftkv.replica.snapshots.corruption_check import StateReport
from raftkv.server.commands.registry import standard_commands
from raftkv.server.statistics import CLIENT_METRICS
from raftkv.transport.credential_reload import TLS_METRICS
from raftkv.transport.statistics import PEER_METRICS
from tests.tools.absent_commands import absent_table
from tests.tools.commands_page import KINDS, own_rows, redis_rows

MARKED = re.compile(r"(<!-- generated: ([\w ]+) -->\n).*?(<!-- end generated -->)", re.DOTALL)


def cell(text: str) -> str:
    """Make a text fit into a cell of a table."""
    return " ".join(text.split()).replace("|", "\\|")


def table(head: tuple[str, ...], rows: Iterable[tuple[object, ...]]) -> str:
    """Return a Markdown table."""
    lines = [f"| {' | '.join(cell(str(one)) for one in row)} |\n" for row in (head, *rows)]
    lines.insert(1, "|---" * len(head) + "|\n")
    return "".join(lines)


def summary(thing: object) -> str:
    """Return the first paragraph of a docstring."""
    return (inspect.getdoc(thing) or "").partition("\n\n")[0]


def described(thing: object) -> dict[str, str]:
    """Return the arguments or attributes that a docstring explains."""
    text = inspect.getdoc(thing) or ""
    return dict(re.findall(r"^ {4}(\w+): (.*(?:\n {8}.*)*)", text, re.MULTILINE))


def _commands(group: click.Group, prefix: str = "") -> Iterator[tuple[str, click.Command]]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        if isinstance(command, click.Group):
            yield from _commands(command, f"{prefix}{name} ")
        else:
            yield prefix + name, command


def _options(command: click.Command) -> list[tuple[str, str]]:
    """Read the options directly, because the layout of `--help` varies with click's version."""
    rows = []
    for option in command.params:
        if isinstance(option, click.Option):
            value = option.metavar or "|".join(getattr(option.type, "choices", ()))
            value = "" if option.is_flag else f" {value or option.type.name.split()[0].upper()}"
            default = f" [default: {option.default}]" if option.show_default else ""
            default += " [required]" if option.required else ""
            names = "/".join((", ".join(option.opts), *option.secondary_opts))
            rows.append((f"`{names}{value}`", f"{option.help}{default}"))
    return rows


def _usage(name: str, command: click.Command) -> str:
    words = [name]
    for argument in command.params:
        if isinstance(argument, click.Argument):
            word = "|".join(getattr(argument.type, "choices", ())) or str(argument.name).upper()
            word = word if argument.required else f"[{word}]"
            words.append(argument.metavar or (word if argument.nargs == 1 else f"{word}..."))
    return " ".join(words)


def _shared_options() -> list[tuple[str, str]]:
    # `ping` has no options of its own.
    return _options(dict(_commands(raftkv_command))["ping"])


def shared_options() -> str:
    """List the options of all commands that talk to a cluster."""
    return table(("option", "meaning"), _shared_options())


def command_line() -> str:
    """List every command with its own options, and a summary unless Redis has it for data."""
    shared = _shared_options()
    data = {one.name for one in standard_commands().all() if one.group in ("string", "generic")}
    data -= {"restore", "scan", "get", "set"}  # These do more than their namesakes.
    rows, plain = [], []
    for name, command in _commands(raftkv_command):
        text = inspect.cleandoc(command.help or "").partition("\n\n")[0]
        options = ", ".join(option[0] for option in _options(command) if option not in shared)
        if name in data:
            plain.append(f"`{name}` ({options})" if options else f"`{name}`")
        else:
            rows.append((f"`{_usage(name, command)}`", text, options))
    return table(("command", "purpose", "options"), rows) + _as_in_redis(plain)


def _as_in_redis(names: Iterable[str]) -> str:
    text = f"These send the Redis command of the same name: {', '.join(names)}."
    return f"\n{textwrap.fill(text, 120, break_on_hyphens=False)}\n"


def redis_commands() -> str:
    """List the supported commands of Redis by name."""
    return table(("group", *KINDS), redis_rows())


def own_commands() -> str:
    """List the subcommands of KV and RAFT."""
    return table(("command", "kind", "summary"), own_rows())


def unsupported_commands() -> str:
    """List the commands of Redis that raftkv lacks."""
    return absent_table()


def metrics() -> str:
    """List every metric with its help text."""
    rows = [(name, "", meaning) for name, (meaning, _) in STATUS_METRICS.items()]
    for name, (meaning, labels) in LABELLED_METRICS.items():
        rows.append((name, ", ".join(f"`{label}`" for label in labels), meaning))
    groups = {
        "": HISTOGRAMS,
        "raftkv_clients_": CLIENT_METRICS,
        "raftkv_memory_": MEMORY_METRICS,
        "raftkv_peer_": PEER_METRICS,
        "raftkv_tls_": TLS_METRICS,
    }
    for prefix, meanings in groups.items():
        rows += [(prefix + name, "", meaning) for name, meaning in meanings.items()]
    return table(("name", "labels", "meaning"), sorted((f"`{row[0]}`", *row[1:]) for row in rows))


def gateway_metrics() -> str:
    """List the gateway's metrics."""
    rows = [(f"`raftkv_gateway_{name}`", meaning) for name, meaning in GATEWAY_METRICS.items()]
    tables = [table(("name", "meaning"), rows)]
    for kind, reasons in (("relayed", RELAY_REASONS), ("closed", CLOSE_REASONS)):
        rows = [(f"`{reason}`", meaning) for reason, meaning in reasons.items()]
        tables.append(table(("reason", f"a connection was {kind} because"), rows))
    return "\n".join(tables)


def _operands(handler: object) -> str:
    """Return the operands that a handler's docstring lists, as `Operands: a, b.` or `(a, b)`."""
    text = inspect.getdoc(handler) or ""
    if "No operands" in text:
        return "none"
    found = re.search(r"\A\((.*?)\)|Operands: (.*?)(?:(?<!\.)\.(?!\S)|\n\n|\Z)", text, re.DOTALL)
    assert found, f"the docstring of {handler} must list its operands"
    return found[1] or found[2] or "none"


def opcodes() -> str:
    """List the layouts of the commands in the log, which are the docstrings of their handlers."""
    handlers = {opcode: one.handler for opcode, one in dispatch.OPERATIONS.items()}
    rows = []
    for operands, group in groupby(sorted(Opcode), lambda one: _operands(handlers[one])):
        numbers, names = zip(*((str(one.value), one.name) for one in group), strict=True)
        rows.append((", ".join(numbers), ", ".join(names), operands))
    return table(("opcode", "name", "arguments"), rows)


def opcode_constants() -> str:
    """List the values of the flags and kinds that the layouts name."""
    named = set(re.findall(r"\w+", opcodes()))
    kinds = {
        name: kind
        for module_name, module in sys.modules.items()
        if module_name.startswith("raftkv.kv.")
        for name, kind in vars(module).items()
        if name in named and isinstance(kind, enum.EnumType)
    }
    rows = []
    for name, kind in sorted(kinds.items()):
        members: dict[str, enum.Enum] = dict(kind.__members__)
        rows.append((name, ", ".join(f"{key} {one.value}" for key, one in members.items())))
    return table(("field", "values"), rows)


def raft_messages() -> str:
    """List the fields of the messages of consensus, in their order on the wire."""
    rows = []
    for message in get_args(Message):
        fields = [
            f"`{field.name}`" + (" (boolean)" if field.type is bool else "")
            for field in msgspec.structs.fields(message)
        ]
        notes = " ".join(f"`{name}`: {text}" for name, text in described(message).items())
        rows.append((message.__struct_config__.tag, message.__name__, ", ".join(fields), notes))
    return table(("tag", "message", "fields", "notes"), rows)


def state_report() -> str:
    """List the fields of a state report, in their order on the wire."""
    texts = described(StateReport)
    fields = msgspec.structs.fields(StateReport)
    rows = [(f"`{one.name}`", one.type.__name__, texts[one.name]) for one in fields]
    return table(("field", "type", "meaning"), rows)


def client_arguments() -> str:
    """List the arguments of `Client`."""
    texts = described(raftkv.Client)
    rows = [
        (f"`{name}`", "required" if one.default is one.empty else f"`{one.default}`", texts[name])
        for name, one in inspect.signature(raftkv.Client).parameters.items()
    ]
    return table(("argument", "default", "meaning"), rows)


def client_methods() -> str:
    """List the public methods of `Client`, with a summary unless Redis has such a command."""
    commands = {spec.name.replace("|", "_") for spec in standard_commands().all()} - {"watch"}
    methods = {
        name: member
        for name, member in inspect.getmembers(raftkv.Client)
        if not name.startswith("_") and name not in ("converse", "decode", "run")
    }
    rows = [(f"`{name}`", summary(one)) for name, one in methods.items() if name not in commands]
    plain = [f"`{name}`" for name in methods if name in commands]
    return table(("name", "meaning"), rows) + _as_in_redis(plain)


def client_errors() -> str:
    """List the errors of a request."""
    bases = {"definite": raftkv.DefiniteError, "indefinite": raftkv.IndefiniteError}
    rows = []
    for kind, base in bases.items():
        for error in base.__subclasses__():
            if error.__name__ in raftkv.__all__:
                notes = " ".join(f"`{name}`: {text}" for name, text in described(error).items())
                rows.append((f"`{error.__name__}`", kind, summary(error), notes))
    return table(("error", "kind", "meaning", "attributes"), rows)


def lab_scenarios() -> str:
    """List the scenarios of `raftkv lab`."""
    rows = [(f"`{one.name}`", one.title, one.expect) for one in SCENARIOS.values()]
    return table(("scenario", "fault", "what to expect"), rows)


TABLES: dict[str, Callable[[], str]] = {
    make.__name__: make
    for make in (
        redis_commands, own_commands, unsupported_commands,
        shared_options, command_line, metrics, gateway_metrics,
        opcodes, opcode_constants, raft_messages,
        state_report, client_arguments, client_methods, client_errors, lab_scenarios,
    )
}  # fmt: skip


def with_tables(page: str) -> str:
    """Return a page with the current tables between its markers."""
    return MARKED.sub(lambda found: f"{found[1]}\n{TABLES[found[2]]()}\n{found[3]}", page)
