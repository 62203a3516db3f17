"""MODULE: reports the built-in modules, by which clients detect JSON."""

from __future__ import annotations

from raftkv.kv.catalog.redis_modules import MODULES, Module
from raftkv.server.commands.context import CommandContext, help_handler

HELP = """MODULE <subcommand> [<arg> [value] [opt] ...]. Subcommands are:
LIST
    Return the built-in modules; no others can be loaded.
HELP
    Print this help."""


def usable_modules(context: CommandContext) -> list[Module]:
    return [one for one in MODULES if context.node.replica.cluster.supports(one.cluster_version)]


def module_list(context: CommandContext) -> list[object]:
    return [
        {b"name": one.name.encode(), b"ver": one.version, b"path": b"", b"args": []}
        for one in usable_modules(context)
    ]


def handle_list(context: CommandContext, arguments: list[bytes]) -> object:
    """MODULE LIST"""
    return module_list(context)


HANDLERS = {"module|list": handle_list, "module|help": help_handler(HELP)}
