"""Parses the arguments of FT.SEARCH that follow the query."""

from __future__ import annotations

from collections.abc import Sequence
from typing import ClassVar, Final

from msgspec import Struct

from raftkv.errors import CommandError
from raftkv.kv.catalog.option_reader import OptionReader, shown, unsupported

# Limits.
RESULTS_MAX: Final = 1_000_000
ARGUMENTS_MAX: Final = 8192

SCORERS: Final = (
    "BM25", "BM25STD", "BM25STD.NORM", "BM25STD.TANH",
    "TFIDF", "TFIDF.DOCNORM", "DISMAX", "DOCSCORE",
)  # fmt: skip


class Options(Struct):
    """The options of one search.

    Attributes:
        returned: The fields or paths to return, by their name in the reply; None for all.
        filters: The arguments of each FILTER and GEOFILTER.
        timeout_ms: None for the default; 0 for the longest time allowed.
    """

    command: ClassVar[bytes] = b"FT.SEARCH"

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

    @property
    def first_argument(self) -> bytes:
        """What the command has before the name of its index, which an ACL rule may name."""
        return b""

    def read(self, option: str, reader: OptionReader) -> bool:
        """Consume an option that all queries have; return False if it is another."""
        match option:
            case "PARAMS":
                _add_parameters(self.parameters, OptionReader(reader.counted(option)))
            case "DIALECT":
                self.dialect = int(reader.choice(option, "1", "2"))
            case "TIMEOUT":
                self.timeout_ms = reader.integer(option)
            case "SCORER":
                self.scorer = reader.choice(option, *SCORERS)
            case "LANGUAGE":
                reader.choice(option, "ENGLISH")
            case _:
                return False
        return True


def reader_of(arguments: Sequence[bytes], command: str) -> OptionReader:
    if len(arguments) > ARGUMENTS_MAX:
        raise CommandError(f"ERR {command} takes at most {ARGUMENTS_MAX} arguments after the query")
    return OptionReader(arguments)


def parse_options(arguments: Sequence[bytes]) -> Options:
    """Return the options, or raise a `CommandError` that names what is invalid or unsupported."""
    reader, options = reader_of(arguments, "FT.SEARCH"), Options()
    while reader:
        match option := reader.keyword("FT.SEARCH"):
            case "NOCONTENT" | "VERBATIM" | "WITHSCORES" | "WITHCOUNT":
                options.flags.add(option)
            case "RETURN":
                added = renamed(reader.counted(option), option)
                options.returned = (options.returned or {}) | added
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
            case _:
                if not options.read(option, reader):
                    raise unsupported(f"the option {option} of FT.SEARCH")
    return options


def renamed(arguments: Sequence[bytes], option: str) -> dict[bytes, bytes]:
    """Parse `source [AS name] ...` into the sources by their names."""
    reader = OptionReader(arguments)
    returned: dict[bytes, bytes] = {}
    while reader:
        source = reader.value(option)
        returned.setdefault(reader.value("AS") if reader.take("AS") else source, source)
    return returned


def _add_parameters(parameters: dict[bytes, bytes], reader: OptionReader) -> None:
    while reader:
        if (name := reader.value("PARAMS")) in parameters:
            raise CommandError(f"ERR Duplicate parameter `{shown(name)}`")
        parameters[name] = reader.value("PARAMS")
