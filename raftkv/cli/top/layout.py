"""Lays out the figures of `raftkv top` as lines of text that fit a terminal. No I/O.

A narrow terminal first gets shorter names, then fewer columns. Every name that a client chose is
escaped.
"""

from __future__ import annotations

import textwrap
from collections.abc import Sequence
from typing import Final, NamedTuple

from rich.cells import cell_len, set_cell_size

from raftkv.cli.replies import quote
from raftkv.cli.top.figures import ClientRates, Figures, KeyRow
from raftkv.encoding.text import printable
from raftkv.types import DatabaseStatus

_GAP: Final = "  "
# A name is not shortened below this while a column can still be dropped.
_NAME_WIDTH_MIN: Final = 20
_CUT: Final = ".."


class StyledLine(NamedTuple):
    """A line of output, and its style in the notation of `rich`."""

    text: str = ""
    style: str = ""


class _Column(NamedTuple):
    """A column of a table.

    Attributes:
        rank: The column with the highest rank is dropped first; 0 is never dropped.
        is_name: Left-aligned, and may be shortened.
    """

    title: str
    rank: int = 0
    is_name: bool = False


_RATES: Final = (_Column("cmds/s"), _Column("in/s", 4), _Column("out/s", 3))
_NODES: Final = (_Column("node", 0, True), _Column("role", 1, True), *_RATES, _Column("conns", 2))
_CLIENTS: Final = (
    *(_Column("client", 0, True), _Column("name", 1, True), _Column("user", 2, True)),
    *(*_RATES, _Column("conns", 5), _Column("nodes", 6, True)),
)
_CONNECTIONS: Final = (
    *(_Column("connection", 0, True), _Column("node", 0, True), _Column("id")),
    *(_Column("name", 1, True), _Column("user", 2, True), *_RATES, _Column("last", 5, True)),
)
_GATEWAY: Final = _Column("gateway", 2, True)
_KEYS: Final = (_Column("cmds/s"), _Column("reads/s", 2), _Column("writes/s", 1), _Column("db", 3))
_DATABASES: Final = (_Column("db"), _Column("memory"), _Column("limit", 2), _Column("used", 1))
# Lines that the tables of clients and keys need at least.
_ACTIVITY_HEIGHT_MIN: Final = 10


def lines_of(
    figures: Figures,
    *,
    count: int,
    by_connection: bool,
    width: int | None = None,
    height: int | None = None,
) -> list[StyledLine]:
    """Return the tables, with at most `count` clients and keys.

    Args:
        figures: What to show.
        count: See above; fewer are shown if `height` requires it.
        by_connection: List single connections instead of their sums.
        width: Columns of the terminal; None for no limit.
        height: Lines available; None for no limit.
    """
    nodes = [
        (
            _text(row.node), _text(row.role or "down"), _rate(row.commands), _size(row.bytes_in),
            _size(row.bytes_out), "-" if row.connections is None else f"{row.connections:,}",
        )
        for row in figures.nodes
    ]  # fmt: skip
    lines = _table(_NODES, nodes, width)
    for position, row in enumerate(figures.nodes, 1):
        if row.error:
            lines[position] = lines[position]._replace(style="yellow" if row.role else "red")
            lines += (
                StyledLine(one, "yellow") for one in _wrapped(f"{row.node}: {row.error}", width)
            )
    reporting = [row for row in figures.nodes if not row.error]
    if not reporting:
        return lines
    room = (
        len(figures.databases) if height is None else height - len(lines) - 2 - _ACTIVITY_HEIGHT_MIN
    )
    lines += _databases(figures.databases[: max(0, room)], width)
    if all(row.commands is None for row in reporting):
        return [*lines, StyledLine(), StyledLine("measuring...", "dim")]
    clients = _connections(figures) if by_connection else _clients(figures)
    keys = [
        (*map(_rate, (row.reads + row.writes, row.reads, row.writes)), str(row.db), _key(row))
        for row in figures.keys
    ]
    clients, keys = clients[:count], keys[:count]
    if height is not None:
        # Each table has a blank line and a heading, and gets the room that the other leaves.
        room = max(2, height - len(lines) - 4)
        clients = clients[: max(room // 2, room - max(1, len(keys)))]
        keys = keys[: max(1, room - len(clients))]
    columns: Sequence[_Column] = _CONNECTIONS if by_connection else _CLIENTS
    listed = figures.connections if by_connection else figures.clients
    gateways = [one.gateway for one in listed[: len(clients)]]
    if any(gateways):
        columns = (*columns, _GATEWAY)
        clients = [(*cells, _name(one)) for cells, one in zip(clients, gateways, strict=True)]
    lines += (StyledLine(), *_table(columns, clients, width))
    title = "key (sampled)" if figures.sampled else "key"
    lines += (StyledLine(), *_table((*_KEYS, _Column(title, 0, True)), keys, width))
    if not keys:
        note = "no key stands out" if figures.sampled else "no key is in use"
        lines.append(StyledLine(note, "dim"))
    return lines


def _databases(rows: Sequence[DatabaseStatus], width: int | None) -> list[StyledLine]:
    if not rows:
        return []
    cells = [
        (
            str(row.db), _size(row.used_bytes), _size(row.bytes_max or None),
            f"{100 * row.used_bytes // row.bytes_max} %" if row.bytes_max else "-",
        )
        for row in rows
    ]  # fmt: skip
    return [StyledLine(), *_table(_DATABASES, cells, width)]


def _clients(figures: Figures) -> list[tuple[str, ...]]:
    return [
        (
            *map(_name, (row.host, row.name, row.user)), *_rates(row), f"{row.connections:,}",
            _text(",".join(row.nodes)),
        )
        for row in figures.clients
    ]  # fmt: skip


def _connections(figures: Figures) -> list[tuple[str, ...]]:
    return [
        (
            _name(row.address), _text(row.node), str(row.id), _name(row.name), _name(row.user),
            *_rates(row), _name(row.last_command),
        )
        for row in figures.connections
    ]  # fmt: skip


def _rates(row: ClientRates) -> tuple[str, str, str]:
    return _rate(row.commands), _size(row.bytes_in), _size(row.bytes_out)


def _rate(rate: float | None) -> str:
    if rate is None:
        return "-"
    return f"{rate:.1f}" if 0 < rate < 0.95 else f"{rate:,.0f}"


def _size(size: float | None) -> str:
    if size is None:
        return "-"
    for unit, shift in (("GiB", 30), ("MiB", 20), ("KiB", 10)):
        if size >= 1 << shift:
            return f"{size / (1 << shift):.1f} {unit}"
    return f"{size:.0f} B"


def _text(text: str) -> str:
    return printable(text.encode("utf-8", "surrogateescape"), kept="")


def _name(name: bytes) -> str:
    return quote(name)[1:-1] or "-"


def _key(row: KeyRow) -> str:
    """Format a key as redis-cli does, but without quotes where they add nothing."""
    if row.key is None:
        return "(hidden)"
    text = quote(row.key)
    if row.key and not row.key.startswith(b"(") and b" " not in row.key and "\\" not in text:
        text = text[1:-1]
    return text if len(row.key) == row.key_bytes else f"{text}... ({row.key_bytes:,} bytes)"


def _wrapped(text: str, width: int | None) -> list[str]:
    text = _text(text)
    return [text] if width is None else textwrap.wrap(text, width)


def _table(
    columns: Sequence[_Column], rows: Sequence[Sequence[str]], width: int | None
) -> list[StyledLine]:
    """Return a heading and one line per row."""
    cells = [[column.title for column in columns], *rows]
    widths = {at: max(cell_len(row[at]) for row in cells) for at in range(len(columns))}
    if width is not None:
        widths = _fitted(columns, widths, width)
    texts = [
        _GAP.join(
            _shortened(row[at], size) if columns[at].is_name else row[at].rjust(size)
            for at, size in widths.items()
        ).rstrip()
        for row in cells
    ]
    return [StyledLine(texts[0], "bold"), *map(StyledLine, texts[1:])]


def _fitted(columns: Sequence[_Column], wanted: dict[int, int], width: int) -> dict[int, int]:
    """Choose the columns and their widths, by position, for a terminal of this width."""

    def narrowed(name_width: int) -> dict[int, int]:
        return {
            at: min(size, name_width) if columns[at].is_name else size
            for at, size in wanted.items()
        }

    def fits(name_width: int) -> bool:
        return sum(narrowed(name_width).values()) + len(_GAP) * (len(wanted) - 1) <= width

    while not fits(_NAME_WIDTH_MIN) and any(columns[at].rank for at in wanted):
        dropped = max(wanted, key=lambda at: columns[at].rank)
        wanted = {at: size for at, size in wanted.items() if at != dropped}
    return narrowed(next(filter(fits, range(width, 1, -1)), 1))


def _shortened(text: str, width: int) -> str:
    """Pad a name, or cut out its middle: names often differ only at the end."""
    if cell_len(text) <= width or width <= len(_CUT):
        return set_cell_size(text, width)
    tail = (width - len(_CUT)) // 2
    end = set_cell_size(text[::-1], tail)[::-1]
    return set_cell_size(text, width - len(_CUT) - tail) + _CUT + end
