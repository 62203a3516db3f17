"""Fuzz targets for the parsers of queries, of expressions and of index definitions."""

import contextlib
import functools

from raftkv.errors import CommandError
from raftkv.kv.commands.index_schema import arguments_of, parse_schema
from raftkv.kv.state.system.indexes import unpack_schema
from tests.support.fuzz.target import Target
from tests.support.kv.searched_store import SearchedStore, floats

DEFINITION = """PREFIX 1 k SCORE 0.5 SCHEMA t TEXT WEIGHT 2 INDEXEMPTY u TEXT NOSTEM n NUMERIC p GEO
g TAG SEPARATOR ; INDEXMISSING v VECTOR HNSW 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE M 4"""
QUERIES = rb"""*
(running|-"red fox") ~@t|u:(%fix% ru* *ing)=>{$weight: 2}
@g:{a\ b | c d | "e" | $w | *ab*} | ismissing(@g) @t:''
w'r?n*' | @g:{w'*a?'} | w'$w'
@n:[(1 +inf] | @n>=$n @p:[1 2 300 km]
@v:[VECTOR_RANGE 0.5 $v]=>{$YIELD_DISTANCE_AS: d; $EPSILON: 1}
(-@n:[1])=>[KNN $n @v $v EF_RUNTIME 5 AS d]"""

_STEPS = "AS x GROUPBY 1 @x REDUCE COUNT 0 AS c SORTBY 2 @x DESC PARAMS 2 n 2"
EXPRESSIONS = rb"""-@n * (2 + 1e3) % 7 ^ .5 / 0
!exists(@g) || @t == 'red' && @n >= $n
format("%s %% %s", upper(@t), substr(@t, -2, 1))
case(contains(@t, "o"), split(@t, " ", "r"), null)
timefmt(month(@n), "%F %j") < parsetime("2020", "%Y")
geodistance("1,2", @n, log(@n)) + strlen(to_str(ceil(inf)))"""


@functools.cache
def _store():
    store = SearchedStore(DEFINITION)
    store.write("HSET k1 t 'red fox runs' u running g 'a b;e' n 1 p 1,2 v", floats(1, 0))
    store.write("HSET k2 t '' n 2 v", floats(1, 1))
    store.write("HSET k3 other 1")
    return store


def run_query(data):
    for dialect in (1, 2):
        with contextlib.suppress(CommandError):
            options = f"NOCONTENT WITHSCORES DIALECT {dialect} PARAMS 6 w e n 2 v"
            total, *results = _store().search(data, options, floats(0, 1))
            scores = [*map(float, results[1::2])]
            assert total == len({*results[::2]} & {"k1", "k2", "k3"}) == len(scores)
            assert scores == sorted(scores, reverse=True)


def run_expression(data):
    store = _store()
    with contextlib.suppress(CommandError):
        steps = _STEPS.split()
        assert all(row["c"].isdigit() for row in store.rows("@n:[1 2]", "APPLY", data, *steps))
    assert store.shared.replies.used == 0


def run_definition(data):
    try:
        schema = parse_schema(data.split())
    except CommandError:
        return
    assert parse_schema(arguments_of(schema)) == unpack_schema(schema.packed()) == schema


TARGETS = {
    "search_query": Target(run_query, QUERIES.splitlines),
    "search_expression": Target(run_expression, EXPRESSIONS.splitlines),
    "search_definition": Target(
        run_definition,
        lambda: [DEFINITION.encode(), b"ON JSON STOPWORDS 1 a SCHEMA $.a[*] AS a TAG SORTABLE"],
    ),
}
