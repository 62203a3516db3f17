"""The Redis modules that are built in, and the commands of other well-known ones."""

from __future__ import annotations

from typing import Final, NamedTuple

from raftkv.kv.catalog.option_reader import shown


class Module(NamedTuple):
    """A built-in module, with the name and version by which clients detect it."""

    name: str
    version: int
    group: str  # of its rows in the command table


MODULES: Final = (
    Module("ReJSON", 80000, "json"),
    Module("search", 21020, "search"),
)

_PREFIXES: Final = tuple(
    b"BF. CF. CMS. TOPK. TDIGEST. TS. GRAPH. AI. RG. CL. SEARCH. TIMESERIES.".split()
)
_VECTOR_SETS: Final = frozenset(
    b"""VADD VCARD VDIM VEMB VGETATTR VINFO VISMEMBER VLINKS VRANDMEMBER VRANGE VREM VSETATTR
    VSIM""".split()
)
_OMITTED: Final = (b"JSON.RESP", b"JSON.NUMPOWBY")
_NAME_BYTES_MAX: Final = 32


def with_module_hint(error: str, name: bytes) -> str:
    """Return the error for an unknown command, followed by the reason if it is a module's."""
    name = name[:_NAME_BYTES_MAX].upper()
    if name in _OMITTED or name.startswith(b"FT."):
        return f"{error.removesuffix(' ')} (raftkv does not support {shown(name)})"
    if name.startswith(_PREFIXES) or name in _VECTOR_SETS:
        return f"{error.removesuffix(' ')} (raftkv lacks this module)"
    return error
