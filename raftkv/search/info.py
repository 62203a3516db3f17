"""The reply of FT.INFO. Clients rebuild schemas from it, partly by position."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from raftkv.kv.commands.index_schema import decimal
from raftkv.kv.state.system.indexes import Field, Schema
from raftkv.types import IndexStatus, Pairs

_FLAGS: Final = "CASESENSITIVE SORTABLE UNF NOSTEM NOINDEX WITHSUFFIXTRIE INDEXEMPTY INDEXMISSING"
_HNSW_DEFAULTS: Final = {"M": b"16", "EF_CONSTRUCTION": b"200"}
# The order of RediSearch 2.10. A statistic that raftkv does not keep is zero.
_FIELDS: Final = """
index_name index_options index_definition attributes num_docs max_doc_id num_terms num_records
inverted_sz_mb vector_index_sz_mb total_inverted_index_blocks offset_vectors_sz_mb
doc_table_size_mb sortable_values_size_mb key_table_size_mb tag_overhead_sz_mb
text_overhead_sz_mb total_index_memory_sz_mb geoshapes_sz_mb records_per_doc_avg
bytes_per_record_avg offsets_per_term_avg offset_bits_per_record_avg hash_indexing_failures
total_indexing_time indexing percent_indexed number_of_uses cleaning gc_stats cursor_stats
dialect_stats
"""
_GC_STATISTICS: Final = """
bytes_collected total_ms_run total_cycles average_cycle_time_ms last_run_time_ms
gc_numeric_trees_missed gc_blocks_denied
"""
_CURSOR_STATISTICS: Final = "global_idle global_total index_capacity index_total"
_DIALECT_STATISTICS: Final = "dialect_1 dialect_2 dialect_3 dialect_4"


def info_reply(
    schema: Schema,
    aliases: Sequence[bytes],
    status: IndexStatus,
    failures: dict[bytes, str],
    protocol: int,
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
    known: dict[str, object] = {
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
        "gc_stats": _zeros(_GC_STATISTICS),
        "cursor_stats": _zeros(_CURSOR_STATISTICS),
        "dialect_stats": _zeros(_DIALECT_STATISTICS),
        "Index Errors": _pairs(errors),
        "field statistics": [
            _pairs({"identifier": field.path, "attribute": field.name}) for field in schema.fields
        ],
    }
    zeros = {
        name: 0.0 if name.endswith(("_mb", "_avg", "_time")) else 0 for name in _FIELDS.split()
    }
    info: dict[str, object] = zeros | known
    if schema.stop_words is not None:
        info["stopwords_list"] = [*schema.stop_words]
    if aliases:
        info["aliases"] = [*aliases]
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


def _zeros(names: str) -> Pairs:
    return _pairs(dict.fromkeys(names.split(), 0))


def _pairs(values: Mapping[str, object]) -> Pairs:
    return Pairs([one for pair in values.items() for one in pair])
