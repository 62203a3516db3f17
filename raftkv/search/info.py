"""The reply of FT.INFO. Clients rebuild schemas from it, partly by position."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from raftkv.kv.commands.index_schema import decimal
from raftkv.kv.state.indexes import Field, Schema
from raftkv.types import IndexStatus, Pairs

_FLAGS: Final = "CASESENSITIVE SORTABLE UNF NOSTEM NOINDEX WITHSUFFIXTRIE INDEXEMPTY INDEXMISSING"
_HNSW_DEFAULTS: Final = {"M": b"16", "EF_CONSTRUCTION": b"200"}


def info_reply(
    schema: Schema, status: IndexStatus, failures: dict[bytes, str], protocol: int
) -> Pairs:
    key, reason = next(reversed(failures.items()), (b"N/A", "N/A"))
    definition = {
        "key_type": schema.key_type,
        "prefixes": [*schema.prefixes],
        "default_score": schema.score,
    }
    errors = {
        "indexing failures": status.failures,
        "last indexing error": status.error or reason,
        "last indexing error key": key,
    }
    info = {
        "index_name": status.name,
        "index_options": [],
        "index_definition": _pairs(definition),
        "attributes": [_attribute(field, protocol) for field in schema.fields],
        "num_docs": status.documents,
        "num_terms": status.terms,
        "total_index_memory_sz_mb": status.used_bytes / 2**20,
        "hash_indexing_failures": status.failures,
        "indexing": int(not status.is_built),
        "percent_indexed": status.progress,
        "number_of_uses": status.searches,
        "Index Errors": _pairs(errors),
    }
    if schema.stop_words is not None:
        info["stopwords_list"] = [*schema.stop_words]
    return _pairs(info)


def _attribute(field: Field, protocol: int) -> list[object]:
    info: dict[str, object] = {
        "identifier": field.path,
        "attribute": field.name,
        "type": field.type,
    }
    if field.type == "TEXT":
        info["WEIGHT"] = field.weight if protocol == 3 else decimal(field.weight)
    elif field.type == "TAG":
        info["SEPARATOR"] = field.separator
    elif (vector := field.vector) is not None:
        info["algorithm"], info["data_type"] = vector.algorithm, vector.element_type
        info["dim"], info["distance_metric"] = vector.dimensions, vector.metric
        defaults = _HNSW_DEFAULTS if vector.algorithm == "HNSW" else {}
        for name, value in (defaults | dict(vector.tuning)).items():
            info[name if name == "M" else name.lower()] = int(value) if value.isdigit() else value
    flags = [flag for flag in _FLAGS.split() if flag in field.flags]
    return _pairs(info | {"flags": flags}) if protocol == 3 else [*_pairs(info), *flags]


def _pairs(values: Mapping[str, object]) -> Pairs:
    return Pairs([one for pair in values.items() for one in pair])
