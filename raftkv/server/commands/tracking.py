"""Client-side caching: CLIENT TRACKING, TRACKINGINFO, CACHING and GETREDIR."""

from __future__ import annotations

from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.catalog.arguments import SYNTAX_ERROR, integer_argument
from raftkv.server.commands.context import CommandContext
from raftkv.server.push.redirect_targets import NO_TARGET
from raftkv.server.push.tracked_client import Modes, TrackedClient
from raftkv.types import Members

_SWITCHED: Final = (
    "ERR You can't switch {} mode{} before disabling tracking for this client, and then "
    "re-enabling it with a different mode."
)
_OPTIONS: Final = {
    b"bcast": "broadcasts",
    b"optin": "opts_in",
    b"optout": "opts_out",
    b"noloop": "skips_own",
}


def handle_tracking(context: CommandContext, arguments: list[bytes]) -> object:
    """CLIENT TRACKING ON | OFF [REDIRECT id] [BCAST] [PREFIX prefix ...] [OPTIN] ..."""
    modes, prefixes = _parse(context, arguments[3:])
    switch = arguments[2].lower()
    if switch == b"off":
        context.client.stop_tracking()
        return "OK"
    if switch != b"on":
        raise CommandError(SYNTAX_ERROR)
    context.require_data()
    _check(context.client.tracking, modes, prefixes)
    return context.client.start_tracking(modes, prefixes)


def _parse(context: CommandContext, args: list[bytes]) -> tuple[Modes, list[bytes]]:
    redirect = 0
    options: dict[str, bool] = {}
    prefixes: list[bytes] = []
    position = 0
    while position < len(args):
        option = args[position].lower()
        has_more = position + 1 < len(args)
        if option in _OPTIONS:
            options[_OPTIONS[option]] = True
        elif option == b"prefix" and has_more:
            position += 1
            prefixes.append(args[position])
        elif option == b"redirect" and has_more:
            position += 1
            if redirect:
                raise CommandError("ERR A client can only redirect to a single other client")
            redirect = integer_argument(args[position])
            if not context.client.may_redirect_to(redirect):
                raise CommandError(NO_TARGET)
        else:
            raise CommandError(SYNTAX_ERROR)
        position += 1
    return Modes(redirect, **options), prefixes


def _check(tracked: TrackedClient | None, modes: Modes, prefixes: list[bytes]) -> None:
    """Reject incompatible modes, checking in the same order as Redis."""
    if prefixes and not modes.broadcasts:
        raise CommandError("ERR PREFIX option requires BCAST mode to be enabled")
    if tracked is not None and tracked.modes.broadcasts != modes.broadcasts:
        raise CommandError(_SWITCHED.format("BCAST", " on/off"))
    if modes.broadcasts and (modes.opts_in or modes.opts_out):
        raise CommandError("ERR OPTIN and OPTOUT are not compatible with BCAST")
    if modes.opts_in and modes.opts_out:
        raise CommandError("ERR You can't specify both OPTIN mode and OPTOUT mode")
    if tracked is not None and (
        (modes.opts_in and tracked.modes.opts_out) or (modes.opts_out and tracked.modes.opts_in)
    ):
        raise CommandError(_SWITCHED.format("OPTIN/OPTOUT", ""))


def handle_info(context: CommandContext, arguments: list[bytes]) -> object:
    """CLIENT TRACKINGINFO"""
    tracked = context.client.tracking
    if tracked is None:
        return {b"flags": Members([b"off"]), b"redirect": -1, b"prefixes": []}
    modes = tracked.modes
    flags = {
        b"on": True,
        b"bcast": modes.broadcasts,
        b"optin": modes.opts_in,
        b"caching-yes": modes.opts_in and tracked.caching,
        b"optout": modes.opts_out,
        b"caching-no": modes.opts_out and tracked.caching,
        b"noloop": modes.skips_own,
        b"broken_redirect": tracked.is_redirect_broken,
    }
    return {
        b"flags": Members([name for name, holds in flags.items() if holds]),
        b"redirect": modes.redirect,
        b"prefixes": list(tracked.prefixes),
    }


def handle_caching(context: CommandContext, arguments: list[bytes]) -> object:
    """CLIENT CACHING YES | NO

    Only validates the request: the connection's request hook has already applied it.
    """
    tracked = context.client.tracking
    if tracked is None:
        raise CommandError(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN "
            "or OPTOUT mode enabled"
        )
    choice = arguments[2].lower()
    if choice not in (b"yes", b"no"):
        raise CommandError(SYNTAX_ERROR)
    if not tracked.modes.accepts(choice):
        shown, mode = ("YES", "OPTIN") if choice == b"yes" else ("NO", "OPTOUT")
        raise CommandError(
            f"ERR CLIENT CACHING {shown} is only valid when tracking is enabled in {mode} mode."
        )
    return "OK"


def handle_getredir(context: CommandContext, arguments: list[bytes]) -> object:
    """CLIENT GETREDIR"""
    tracked = context.client.tracking
    return -1 if tracked is None else tracked.modes.redirect


HANDLERS = {
    "client|tracking": handle_tracking,
    "client|trackinginfo": handle_info,
    "client|caching": handle_caching,
    "client|getredir": handle_getredir,
}
