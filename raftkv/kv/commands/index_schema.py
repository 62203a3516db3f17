"""Converts between the arguments of FT.CREATE, after the index's name, and a `Schema`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.catalog.option_reader import OptionReader, shown, unsupported
from raftkv.kv.json.path_parser import parse_path
from raftkv.kv.state.system.indexes import DIMENSIONS_MAX, ELEMENT_BYTES, Field, Schema, Vector

# Limits: the arguments of one definition.
_BYTES_MAX: Final = 64 * 1024
_ARGUMENTS_MAX: Final = 8192
FIELDS_MAX: Final = 1024

_COMMON: Final = ("INDEXMISSING", "SORTABLE", "UNF", "NOINDEX")
# The options of each type of field, in an order that Redis accepts.
_OPTIONS: Final = {
    "TAG": ("SEPARATOR", "CASESENSITIVE", "WITHSUFFIXTRIE", "INDEXEMPTY", *_COMMON),
    "TEXT": ("WEIGHT", "NOSTEM", "WITHSUFFIXTRIE", "INDEXEMPTY", *_COMMON),
    "NUMERIC": _COMMON,
    "GEO": _COMMON,
    "VECTOR": ("INDEXMISSING",),
}
_TUNING: Final = {
    "FLAT": ("INITIAL_CAP", "BLOCK_SIZE"),
    "HNSW": ("INITIAL_CAP", "BLOCK_SIZE", "M", "EF_CONSTRUCTION", "EF_RUNTIME", "EPSILON"),
}


def parse_schema(arguments: Sequence[bytes]) -> Schema:
    """Return the schema, or raise a `CommandError` that names what is invalid or unsupported."""
    if len(arguments) > _ARGUMENTS_MAX or sum(map(len, arguments)) > _BYTES_MAX:
        raise CommandError(
            f"ERR an index definition can have at most {_ARGUMENTS_MAX} arguments and "
            f"{_BYTES_MAX} bytes"
        )
    reader = OptionReader(arguments)
    is_json, score, stop_words = False, 1.0, None
    prefixes: tuple[bytes, ...] = ()
    while (option := reader.keyword("SCHEMA")) != "SCHEMA":
        if option == "ON":
            is_json = reader.choice(option, "HASH", "JSON") == "JSON"
        elif option == "PREFIX":
            prefixes = reader.counted(option)
        elif option == "SCORE":
            score = reader.number(option, 1)
        elif option == "STOPWORDS":
            stop_words = reader.counted(option)
        elif option == "LANGUAGE":
            reader.choice(option, "ENGLISH")
        else:
            raise unsupported(f"the option {option} of FT.CREATE")
    fields = _parse_fields(reader, is_json)
    return Schema("JSON" if is_json else "HASH", prefixes or (b"",), score, stop_words, fields)


def _parse_fields(reader: OptionReader, is_json: bool) -> tuple[Field, ...]:
    fields: dict[bytes, Field] = {}
    while reader or not fields:
        field = _parse_field(reader, is_json)
        if fields.setdefault(field.name, field) is not field:
            raise CommandError(f"ERR Duplicate field in schema - {shown(field.name)}")
        if len(fields) > FIELDS_MAX:
            raise CommandError(f"ERR Schema is limited to {FIELDS_MAX} fields")
    return tuple(fields.values())


def _parse_field(reader: OptionReader, is_json: bool) -> Field:
    path = reader.value("SCHEMA")
    name = reader.value("AS") if reader.take("AS") else path
    subject = f"field `{shown(name)}`"
    if (kind := reader.keyword(subject)) not in _OPTIONS:
        raise unsupported(f"the type {kind} of {subject}")
    if is_json:
        parse_path(path)
    vector = _parse_vector(reader) if kind == "VECTOR" else None
    separator, weight, given = b"," if kind == "TAG" and not is_json else b"", 1.0, set()
    options: Sequence[str] = _OPTIONS[kind]
    while option := reader.take(*options):
        if option in ("SORTABLE", "NOINDEX"):
            # As in Redis, these words are now the name of the next field.
            options = [one for one in options if one not in ("WEIGHT", "SEPARATOR")]
        if option == "WEIGHT":
            weight = reader.number(option)
        elif option != "SEPARATOR":
            given.add(option)
        elif len(separator := reader.value(option)) != 1 or not separator.isascii():
            raise CommandError("ERR Tag separator must be a single ASCII character")
    if kind == "TEXT" and reader.take("PHONETIC"):
        raise unsupported(f"the option PHONETIC of {subject}")
    if "SORTABLE" in given and (kind == "NUMERIC" or "CASESENSITIVE" in given):
        given.add("UNF")
    if {"NOINDEX", "INDEXMISSING"} <= given:
        raise CommandError(f"ERR {subject} cannot have both NOINDEX and INDEXMISSING")
    flags = tuple(option for option in _OPTIONS[kind] if option in given)
    return Field(path, name, kind, flags, separator, weight, vector)


def _parse_vector(outer: OptionReader) -> Vector:
    algorithm = outer.choice("VECTOR", *_TUNING)
    reader = OptionReader(outer.counted(algorithm))
    element_type, dimensions, metric, tuning = "", 0, "", {}
    while reader:
        if (option := reader.keyword(algorithm)) == "TYPE":
            element_type = reader.choice(option, *ELEMENT_BYTES)
        elif option == "DIM":
            dimensions = reader.integer(option, 1, DIMENSIONS_MAX)
        elif option == "DISTANCE_METRIC":
            metric = reader.choice(option, "L2", "IP", "COSINE")
        elif option not in _TUNING[algorithm]:
            raise unsupported(f"the option {option} of VECTOR {algorithm}")
        else:
            read = reader.number if option == "EPSILON" else reader.integer
            tuning[option] = decimal(read(option))
    if not (element_type and dimensions and metric):
        raise CommandError("ERR a vector field needs TYPE, DIM and DISTANCE_METRIC")
    return Vector(algorithm, element_type, dimensions, metric, tuple(sorted(tuning.items())))


def decimal(number: float) -> bytes:
    return repr(number).encode().removesuffix(b".0")


def arguments_of(schema: Schema) -> list[bytes]:
    """Return arguments that define the same schema, here or on Redis."""
    arguments = [b"ON", schema.key_type.encode(), b"PREFIX", *_counted(schema.prefixes)]
    if schema.score != 1:
        arguments += b"SCORE", decimal(schema.score)
    if schema.stop_words is not None:
        arguments += b"STOPWORDS", *_counted(schema.stop_words)
    arguments.append(b"SCHEMA")
    for field in schema.fields:
        arguments += field.path, b"AS", field.name, field.type.encode()
        if (vector := field.vector) is not None:
            options = [b"TYPE", vector.element_type.encode(), b"DIM", decimal(vector.dimensions)]
            options += b"DISTANCE_METRIC", vector.metric.encode()
            options += [one for name, value in vector.tuning for one in (name.encode(), value)]
            arguments += vector.algorithm.encode(), *_counted(options)
        if field.separator:
            arguments += b"SEPARATOR", field.separator
        if field.weight != 1:
            arguments += b"WEIGHT", decimal(field.weight)
        arguments += [flag.encode() for flag in field.flags]
    return arguments


def _counted(arguments: Sequence[bytes]) -> list[bytes]:
    return [b"%d" % len(arguments), *arguments]
