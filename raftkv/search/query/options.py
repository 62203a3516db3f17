"""Parses the arguments of FT.SEARCH that follow the query."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from raftkv.errors import CommandError
from raftkv.kv.catalog.option_reader import OptionReader, shown, unsupported

# Limits.
RESULTS_MAX: Final = 1_000_000
ARGUMENTS_MAX: Final = 8192

SCORERS: Final = (
    "BM25", "BM25STD", "BM25STD.NORM", "BM25STD.TANH", "TFIDF", "TFIDF.DOCNORM", "DISMAX", "DOCSCORE",
)  # fmt: skip


class Options(Struct):
    """The options of one search.

    Attributes:
        returned: The fields or paths to return, by their name in the reply; None for all.
        filters: The arguments of each FILTER and GEOFILTER.
        timeout_ms: None for the default; 0 for the longest time allowed.
    """

    flags: set[str] = set()
    returned: dict[bytes, bytes] | None = None
    filters: list[tuple[bytes, ...]] = []
    sort_by: bytes | None = None
    is_descending: bool = False
    offset: int = 0
    count: int = 10
    parameters: dict[bytes, bytes] = {}
    dialect: int = 1
    scorer: str = "BM25"
    timeout_ms: int | None = None

    @property
    def has_content(self) -> bool:
        return "NOCONTENT" not in self.flags and self.returned != {}


def parse_options(arguments: Sequence[bytes]) -> Options:
    """Return the options, or raise a `CommandError` that names what is invalid or unsupported."""
    if len(arguments) > ARGUMENTS_MAX:
        raise CommandError(f"ERR FT.SEARCH takes at most {ARGUMENTS_MAX} arguments after the query")
    reader, options = OptionReader(arguments), Options()
    while reader:
        match option := reader.keyword("FT.SEARCH"):
            case "NOCONTENT" | "VERBATIM" | "WITHSCORES" | "WITHCOUNT":
                options.flags.add(option)
            case "RETURN":
                options.returned = (options.returned or {}) | _returned(reader.counted(option))
            case "SORTBY":
                if options.sort_by is not None:
                    raise CommandError("ERR Multiple SORTBY steps are not allowed")
                options.sort_by = reader.value(option).removeprefix(b"@")
                options.is_descending = reader.take("ASC", "DESC") == "DESC"
            case "FILTER" | "GEOFILTER":
                count = 3 if option == "FILTER" else 5
                options.filters.append(tuple(reader.value(option) for _ in range(count)))
            case "LIMIT":
                options.offset = reader.integer(option)
                options.count = reader.integer(option, 0, RESULTS_MAX)
            case "PARAMS":
                _add_parameters(options.parameters, OptionReader(reader.counted(option)))
            case "DIALECT":
                options.dialect = int(reader.choice(option, "1", "2"))
            case "TIMEOUT":
                options.timeout_ms = reader.integer(option)
            case "SCORER":
                options.scorer = reader.choice(option, *SCORERS)
            case "LANGUAGE":
                reader.choice(option, "ENGLISH")
            case _:
                raise unsupported(f"the option {option} of FT.SEARCH")
    return options


def _returned(arguments: Sequence[bytes]) -> dict[bytes, bytes]:
    reader = OptionReader(arguments)
    returned: dict[bytes, bytes] = {}
    while reader:
        source = reader.value("RETURN")
        returned.setdefault(reader.value("AS") if reader.take("AS") else source, source)
    return returned


def _add_parameters(parameters: dict[bytes, bytes], reader: OptionReader) -> None:
    while reader:
        if (name := reader.value("PARAMS")) in parameters:
            raise CommandError(f"ERR Duplicate parameter `{shown(name)}`")
        parameters[name] = reader.value("PARAMS")
