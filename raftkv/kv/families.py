"""All types of value and all commands: the one place that knows every family.

To add a type: a module with its `Collection` and its handlers, and its name here.
A test finds what is missing in the image, the codec, or the pages on formats.
Used by `store` and `image_loader`.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv import (
    access_commands,
    bits,
    counters,
    counting,
    dumps,
    expiry,
    field_times,
    generic,
    geo,
    hashes,
    lease_commands,
    libraries,
    lists,
    mortal_hashes,
    ranges,
    revisions,
    scan,
    scripts,
    sets,
    sorted_algebra,
    sorted_ranges,
    sorted_sets,
    sorting,
    stream_commands,
    stream_groups,
    streams,
    strings,
)
from raftkv.kv.arguments import Parser
from raftkv.kv.commands import Opcode
from raftkv.kv.scan import SlicedHandler
from raftkv.kv.strings import Handler
from raftkv.kv.values import Collection

# By type code, as in images.
COLLECTIONS: Final[dict[int, type[Collection]]] = {
    family.type_code: family
    for family in (
        hashes.Hash,
        mortal_hashes.MortalHash,
        lists.List,
        sets.Set,
        sorted_sets.SortedSet,
        streams.Stream,
    )
}

# Those whose requests are read here, too; the server reads those of the others.
_DATA: Final = (
    strings, counters, generic, expiry, scan, hashes, field_times, sets, lists,
    sorted_sets, sorted_ranges, sorted_algebra, geo, counting, bits, sorting,
    stream_commands, stream_groups, dumps, scripts, libraries, access_commands,
)  # fmt: skip
_ALL: Final = (*_DATA, revisions, lease_commands)

# What makes commands of requests, by the name of these in capitals.
PARSERS: Final[dict[bytes, Parser]] = {
    name: parser for family in _DATA for name, parser in family.PARSERS.items()
}

# What carries commands out.
HANDLERS: Final[dict[Opcode, Handler]] = {
    opcode: handler for family in _ALL for opcode, handler in family.HANDLERS.items()
}
SLICED_HANDLERS: Final[dict[Opcode, SlicedHandler]] = {
    **scan.SLICED_HANDLERS,
    **revisions.SLICED_HANDLERS,
    **ranges.SLICED_HANDLERS,
}
