"""Parses the arguments of FT.HYBRID other than its index and its text query."""

from __future__ import annotations

from collections.abc import Sequence
from typing import ClassVar, Final

from msgspec import field

from raftkv.errors import CommandError
from raftkv.kv.catalog.option_reader import OptionReader, unsupported
from raftkv.search.query.aggregate_options import (
    AggregateOptions,
    last_arrangement,
    read_load,
    read_step,
)
from raftkv.search.query.options import RESULTS_MAX, SCORERS, reader_of

_NEAREST: Final = 10
_WINDOW: Final = 20
_TUNING: Final = ("EF_RUNTIME", "EPSILON", "SHARD_K_RATIO", "POLICY", "BATCH_SIZE")
_YIELD: Final = "YIELD_SCORE_AS"


class HybridOptions(AggregateOptions):
    """The options of one hybrid search.

    Attributes:
        vector: The vector to compare, or `$` and the name of a parameter.
        nearest: How many vectors are found, unless there is a `radius`.
        vector_filter: A query that these must match.
        window: How many of the best results of each search are combined.
        method: RRF, with its `constant`; or LINEAR, with the weights `alpha` and `beta`.
        score_names: The names under which the scores of SEARCH, VSIM and COMBINE are returned.
    """

    command: ClassVar[bytes] = b"FT.HYBRID"

    vector_field: bytes = b""
    vector: bytes = b""
    nearest: int = 0
    radius: float | None = None
    vector_filter: bytes = b"*"
    window: int = 0
    method: str = "RRF"
    constant: float = 60.0
    alpha: float = 0.3
    beta: float = 0.7
    score_names: dict[str, bytes] = field(default_factory=dict)


def parse_hybrid_options(arguments: Sequence[bytes]) -> HybridOptions:
    """Parse `SEARCH [option ...] VSIM ...`, or raise a `CommandError` that names the cause."""
    reader, options = reader_of(arguments, "FT.HYBRID"), HybridOptions(dialect=2)
    _expect(reader, "SEARCH")
    while option := reader.take("SCORER", _YIELD):
        if option == "SCORER":
            options.scorer = reader.choice(option, *SCORERS)
        else:
            options.score_names["SEARCH"] = reader.value(option)
    _expect(reader, "VSIM")
    _read_vector_search(reader, options)
    if reader.take("COMBINE"):
        _read_combination(reader, options)
    while reader:
        option = reader.keyword("FT.HYBRID")
        if option == "LOAD":
            read_load(reader, options)
        elif option in ("PARAMS", "TIMEOUT"):
            options.read(option, reader)
        elif option != "NOSORT" and not read_step(option, reader, options.steps):
            raise unsupported(f"the option {option} of FT.HYBRID")
    # Unless the request says otherwise, each search finds enough to fill the page.
    end = min(last_arrangement(options.steps).page.stop, RESULTS_MAX)
    options.nearest = options.nearest or max(_NEAREST, end)
    options.window = options.window or max(_WINDOW, end, options.nearest)
    return options


def _expect(reader: OptionReader, keyword: str) -> None:
    if not reader.take(keyword):
        raise CommandError("ERR FT.HYBRID expects SEARCH query, and then VSIM @field $vector")


def _read_vector_search(reader: OptionReader, options: HybridOptions) -> None:
    options.vector_field = reader.value("VSIM").removeprefix(b"@")
    options.vector = reader.value("VSIM")
    while clause := reader.take("KNN", "RANGE", "FILTER", _YIELD):
        if clause == _YIELD:
            options.score_names["VSIM"] = reader.value(clause)
            continue
        # A filter may be counted, together with its tuning options.
        is_counted = clause != "FILTER" or reader.is_at_count
        inner = OptionReader(reader.counted(clause) if is_counted else [reader.value(clause)])
        if clause == "FILTER":
            options.vector_filter = inner.value(clause)
        while inner:
            option = inner.keyword(clause)
            if (clause, option) == ("KNN", "K"):
                options.nearest = inner.integer(option, 1, RESULTS_MAX)
            elif (clause, option) == ("RANGE", "RADIUS"):
                options.radius = inner.number(option)
            elif option == _YIELD:
                options.score_names["VSIM"] = inner.value(option)
            elif option in _TUNING:
                inner.value(option)
            else:
                raise unsupported(f"the option {option} of {clause}")
        if clause == "RANGE" and options.radius is None:
            raise CommandError("ERR RANGE needs a RADIUS")


def _read_combination(reader: OptionReader, options: HybridOptions) -> None:
    options.method = method = reader.choice("COMBINE", "RRF", "LINEAR")
    inner = OptionReader(reader.counted(method) if reader.is_at_count else ())
    while inner:
        match method, inner.keyword(method):
            case _, "WINDOW":
                options.window = inner.integer("WINDOW", 1, RESULTS_MAX)
            case _, "YIELD_SCORE_AS":
                options.score_names["COMBINE"] = inner.value(_YIELD)
            case "RRF", "CONSTANT":
                options.constant = inner.number("CONSTANT")
            case "LINEAR", "ALPHA":
                options.alpha = inner.number("ALPHA")
            case "LINEAR", "BETA":
                options.beta = inner.number("BETA")
            case _, option:
                raise unsupported(f"the option {option} of {method}")
    if reader.take(_YIELD):
        options.score_names["COMBINE"] = reader.value(_YIELD)
