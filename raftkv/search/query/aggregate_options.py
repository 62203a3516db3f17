"""Parses the arguments of FT.AGGREGATE that follow the query, and those of FT.CURSOR."""

from __future__ import annotations

from collections.abc import Sequence
from typing import ClassVar, Final, NamedTuple

from msgspec import Struct, field

from raftkv.errors import CommandError
from raftkv.kv.catalog.option_reader import OptionReader, shown, unsupported
from raftkv.search.query.options import RESULTS_MAX, Options, reader_of, renamed

# Limits: the steps of a pipeline, the keys of a sort, and how long an unused cursor is kept.
STEPS_MAX: Final = 64
_SORT_KEYS_MAX: Final = 8
IDLE_MS_MAX: Final = 300_000

_ROWS_MAX: Final = 2**61
_SORTED_ROWS: Final = 10
_CURSOR_ROWS: Final = 1000


class Apply(NamedTuple):
    """APPLY, or without a name FILTER."""

    text: bytes
    name: bytes | None


class Group(NamedTuple):
    """GROUPBY. Each reducer has its kind, its arguments, and the name of its result."""

    names: tuple[bytes, ...]
    reducers: list[tuple[str, tuple[bytes, ...], bytes]]


class Arrange(Struct):
    """SORTBY and LIMIT. As in Redis, those between two groupings form one step, at the first.

    Attributes:
        order: For each property, whether it descends.
    """

    order: dict[bytes, bool] = {}
    offset: int = 0
    count: int = _SORTED_ROWS

    @property
    def page(self) -> range:
        return range(self.offset, self.offset + self.count)


class AggregateOptions(Options):
    """The options of one aggregation.

    Attributes:
        loaded: The fields or paths to load, by the name of their property.
        page_rows: How many rows each reply of a cursor has; 0 without a cursor.
    """

    command: ClassVar[bytes] = b"FT.AGGREGATE"

    loaded: dict[bytes, bytes] = field(default_factory=dict)
    loads_all: bool = False
    steps: list[Apply | Group | Arrange] = field(default_factory=list)
    page_rows: int = 0
    idle_ms: int = IDLE_MS_MAX


class CursorOptions(Options):
    """FT.CURSOR READ or DEL. `page_rows` is 0 if the cursor's own number applies."""

    command: ClassVar[bytes] = b"FT.CURSOR"

    deletes: bool = False
    cursor_id: int = 0
    page_rows: int = 0

    @property
    def first_argument(self) -> bytes:
        return b"DEL" if self.deletes else b"READ"


def parse_aggregate_options(arguments: Sequence[bytes]) -> AggregateOptions:
    """Return the options, or raise a `CommandError` that names what is invalid or unsupported."""
    reader, options = reader_of(arguments, "FT.AGGREGATE"), AggregateOptions()
    while reader:
        match option := reader.keyword("FT.AGGREGATE"):
            case "VERBATIM" | "ADDSCORES" | "WITHCOUNT":
                options.flags.add(option)
            case "WITHCURSOR":
                options.page_rows = _CURSOR_ROWS
                _read_cursor_options(reader, options)
            case "LOAD":
                read_load(reader, options)
            case _:
                if not (read_step(option, reader, options.steps) or options.read(option, reader)):
                    raise unsupported(f"the option {option} of FT.AGGREGATE")
    return options


def parse_cursor_options(arguments: Sequence[bytes]) -> CursorOptions:
    """Parse `READ|DEL id [COUNT count]`."""
    reader = reader_of(arguments, "FT.CURSOR")
    deletes = reader.choice("FT.CURSOR", "READ", "DEL") == "DEL"
    options = CursorOptions(deletes=deletes, cursor_id=reader.integer("the cursor"))
    while reader:
        # redis-py may repeat MAXIDLE here, where Redis ignores it.
        if reader.choice("FT.CURSOR with", "COUNT", "MAXIDLE") == "COUNT":
            options.page_rows = reader.integer("COUNT", 0, RESULTS_MAX)
        else:
            reader.number("MAXIDLE")
    return options


def _read_cursor_options(reader: OptionReader, options: AggregateOptions) -> None:
    while option := reader.take("COUNT", "MAXIDLE"):
        if option == "COUNT":
            options.page_rows = reader.integer(option, 0, RESULTS_MAX) or _CURSOR_ROWS
        else:
            options.idle_ms = min(int(reader.number(option)) or IDLE_MS_MAX, IDLE_MS_MAX)


def read_load(reader: OptionReader, options: AggregateOptions) -> None:
    if any(isinstance(step, Group) for step in options.steps):
        raise CommandError("ERR LOAD cannot be applied after GROUPBY")
    if reader.take("*"):
        options.loads_all = True
        return
    for name, source in renamed(reader.counted("LOAD"), "LOAD").items():
        options.loaded.setdefault(name.removeprefix(b"@"), source.removeprefix(b"@"))


def read_step(option: str, reader: OptionReader, steps: list[Apply | Group | Arrange]) -> bool:
    """Consume the arguments of a step of a pipeline; return False if the option is none."""
    match option:
        case "APPLY":
            text = reader.value(option)
            steps.append(Apply(text, reader.value("AS") if reader.take("AS") else text))
        case "FILTER":
            steps.append(Apply(reader.value(option), None))
        case "GROUPBY":
            steps.append(_group(reader))
        case "SORTBY":
            _read_order(reader, last_arrangement(steps))
        case "LIMIT":
            step = last_arrangement(steps)
            step.offset = reader.integer(option, 0, _ROWS_MAX)
            step.count = reader.integer(option, 0, _ROWS_MAX)
        case _:
            return False
    if len(steps) > STEPS_MAX:
        raise CommandError(f"ERR an aggregation can have at most {STEPS_MAX} steps")
    return True


def _group(reader: OptionReader) -> Group:
    names = tuple(dict.fromkeys(one.removeprefix(b"@") for one in reader.counted("GROUPBY")))
    group = Group(names, [])
    while reader.take("REDUCE"):
        kind, arguments = reader.keyword("REDUCE"), reader.counted("REDUCE")
        if reader.take("AS"):
            name = reader.value("AS")
        else:
            listed = b",".join(one.removeprefix(b"@") for one in arguments)
            name = b"__generated_alias" + (kind.encode() + listed).lower()
        group.reducers.append((kind, arguments, name))
    return group


def last_arrangement(steps: list[Apply | Group | Arrange]) -> Arrange:
    """Return the step that sorts and limits after the last grouping; add one if need be."""
    for step in reversed(steps):
        if isinstance(step, Arrange):
            return step
        if isinstance(step, Group):
            break
    steps.append(created := Arrange())
    return created


def _read_order(reader: OptionReader, step: Arrange) -> None:
    if step.order:
        raise CommandError("ERR Multiple SORTBY steps are not allowed; sort by several properties")
    keys = OptionReader(reader.counted("SORTBY"))
    while keys:
        if not (name := keys.value("SORTBY")).startswith(b"@"):
            raise CommandError(f"ERR SORTBY expects @property, ASC or DESC, not `{shown(name)}`")
        step.order.setdefault(name[1:], keys.take("ASC", "DESC") == "DESC")
    if len(step.order) > _SORT_KEYS_MAX:
        raise CommandError(f"ERR SORTBY takes at most {_SORT_KEYS_MAX} properties")
    if reader.take("MAX"):
        step.count = reader.integer("MAX", 0, _ROWS_MAX) or _SORTED_ROWS
