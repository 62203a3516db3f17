"""MODULE LIST and LOLWUT: what clients ask to learn what kind of server this is."""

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
    """LOLWUT [VERSION version]; the pictures of Redis are left out."""
    from raftkv import __version__

    return Verbatim(f"Redis ver. {REDIS_VERSION}, raftkv {__version__}\n".encode())


HANDLERS = {
    "module|list": handle_module_list,
    "module|help": handle_module_help,
    "lolwut": handle_lolwut,
}
