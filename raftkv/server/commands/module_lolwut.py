"""MODULE LIST and LOLWUT, which clients use to identify the server."""

from __future__ import annotations

from raftkv.resp.encoder import Verbatim
from raftkv.server.commands.connection import REDIS_VERSION
from raftkv.server.commands.context import CommandContext

HELP = """MODULE <subcommand> [<arg> [value] [opt] ...]. Subcommands are:
LIST
    Return an empty list; modules are not supported.
HELP
    Print this help."""


def handle_module_list(context: CommandContext, arguments: list[bytes]) -> object:
    """MODULE LIST"""
    return []


def handle_module_help(context: CommandContext, arguments: list[bytes]) -> object:
    """MODULE HELP"""
    return HELP.split("\n")


def handle_lolwut(context: CommandContext, arguments: list[bytes]) -> object:
    """LOLWUT [VERSION version]; returns only the version line, without Redis' artwork."""
    from raftkv import __version__

    return Verbatim(f"Redis ver. {REDIS_VERSION}, raftkv {__version__}\n".encode())


HANDLERS = {
    "module|list": handle_module_list,
    "module|help": handle_module_help,
    "lolwut": handle_lolwut,
}
