"""What queries match, and which are refused."""

import fnmatch
import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.errors import CommandError
from raftkv.search import words
from raftkv.search.contents import wildcards
from raftkv.search.contents.distances import near_words
from tests.support.kv.searched_store import SearchedStore, floats


@pytest.fixture(scope="module")
def shop():
    store = SearchedStore(
        "SCHEMA t TEXT u TEXT NOSTEM INDEXEMPTY g TAG INDEXMISSING c TAG CASESENSITIVE SEPARATOR ; "
        "INDEXEMPTY n NUMERIC p GEO x NUMERIC SORTABLE NOINDEX "
        "v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
    )
    store.write("HSET a t 'The red fox is jumping' g 'Wild, dark red' n 1 x 1 v", floats(0, 0))
    store.write("HSET b t 'fox jumps; red' u walking g pet c 'A;' n 2.5 p 2.35,48.86")
    store.write(r"HSET c t 'org\.7 two-part ÉTÉ' u '' c a n -inf p 13.4,52.5 v", floats(3, 4))
    store.write("HSET d u 'fox 42' t", "org\\.70 new\nline")
    return store


MATCHES = r"""
* → abcd
((*)) → abcd
the →
FOX → abd
@t:fox → ab
@t|u:fox → abd
jump → ab
"jump" →
walk →
été → c
part → c
two\-part →
org →
org\.7 → c
org\.7* → cd
newline → d
line →
"red fox" → a
'fox jumping' → a
"fox is jumping" →
f* →
*ing → ab
*ump → ab
*alk* → b
w'F?x' → abd
w'f?' →
w'j*p*g' → a
w'?ump' →
w'*ump' → ab
@u:w'$w' →
@t:w'$w' → ab
@g:{w'd?rk*' | w'p\?t'} → a
%fix% → abd
%fiz% →
%%fiz%% → abd
fox -red → d
fox-red → d
fox ~red → abd
part | fox red → abc
-red fox → d
-red fo* → cd
@u:walking fox → b
@u:walking fo* →
@u:42 → d
@u:"" → c
@t:the @g:{pet} → b
$w → ab
@g:{WILD | pet} → ab
@g:{dark red} → a
@g:{dark\ red} → a
@g:{"dark red"} → a
@g:{red} →
@g:{*$w | pe*} → ab
@g:{pe\*} →
@c:{A} → b
@c:{""} → b
-@g:{pet} → acd
ismissing(@g) → cd
@n:[1 2.5] → ab
@n:[(1 +inf] → b
@n:[-inf (1] → c
@n:[(-inf 1e0] → a
@n:[-inf (-inf] →
@n:[-$n $n] → a
@n:[2.5] → b
@n>1 → b
@n <= $n → ac
@n!=1 → bcd
@x:[1 1] →
@p:[2.35 48.86 870 km] → b
@p:[2.35 48.86 550 mi] → bc
@v:[VECTOR_RANGE 24.9 $v] → a
@v:[VECTOR_RANGE 25 $v] | @g:{pet} → abc
*=>[KNN 1 @v $v] → a
*=>[KNN 0 @v $v] →
*=>[KNN 99999999999999999999 @v $v] → ac
(-fox)=>[KNN $n @v $v EF_RUNTIME 3] → c
"""


def cases(table):
    return [tuple(map(str.strip, line.split("→"))) for line in table.strip().splitlines()]


@pytest.mark.parametrize(("query", "keys"), cases(MATCHES))
def test_query_matches(shop, query, keys):
    assert sorted(shop.keys(query, "PARAMS 6 w RED n 1 v", floats(0, 0)).split()) == [*keys]


DIALECT_1 = """
'red fox' → ab
"red fox is jumping" → a
@u:walking fox →
@t:part|42 → c
fox -red → d
-red -part → d
(part | red) fox → ab
part|red fox → abc
fox part|@g:{pet} → b
@g:{pet} part|red → b
@g:{wild} jumps|@g:{pet} → a
-red fox → cd
-red @g:{pet} → acd
-red "part" → c
fox -red|part → d
~red part → abcd
@t:part|-red fox → cd
@g:{wild}|pet|part → ab
@g:{wild}|(part) → ac
@nope:fox →
(@nope:{a}) | part → c
@nope:[(1 -inf] | @nope:[1 2 3 km] →
-@nope:{a} → abcd
"""


@pytest.mark.parametrize(("query", "keys"), cases(DIALECT_1))
def test_query_of_dialect_1_matches(shop, query, keys):
    assert sorted(shop.keys(query, "DIALECT 1").split()) == [*keys]


@pytest.mark.parametrize(
    ("query", "options", "keys"),
    [
        ("fox", "FILTER n (1 +inf", "b"),
        ("*", "FILTER n -inf 2.5 FILTER n 0 (2.5", "a"),
        ("*", "GEOFILTER p 2.35 48.86 550 MI", "b c"),
        ("*=>[KNN 1 @v $v]", "FILTER n -inf 0", "c"),
    ],
)
def test_filter_options_narrow_the_query(shop, query, options, keys):
    assert shop.keys(query, f"{options} PARAMS 2 v", floats(0, 0)) == keys


ERRORS = r"""
(fox → → Syntax error at offset 4 near the end
@t:* → → Syntax error
@t: @g:{pet} → → Syntax error
@g:{a-b} → → Syntax error
@g:{} → → Syntax error
@g:pet → → `g` is a TAG field
@nope:{a} → → Unknown field `nope`
@g:{""} → → INDEXEMPTY
ismissing(@n) → → INDEXMISSING
@n:[nan 1] → → expected a number
@p:[200 0 1 km] → → longitude
* → FILTER t 1 2 → needs a NUMERIC field
* → FILTER n 1 x → `x` is not a number
* → GEOFILTER p 1 2 3 yd → km, mi or ft
(red fox)=>{$slop: 1} → → $slop
$w → → No such parameter `w`
*=>[KNN 1 @v $v] → PARAMS 2 v abc → blob size (3)
*=>[KNN 1 @v $v AS n] → PARAMS 2 v abcdefgh → `n` already exists
*=>[KNN 1 @v $v RATIO 1] → PARAMS 2 v abcdefgh → RATIO
@nope:[1 2 → DIALECT 1 → Syntax error
$w → DIALECT 1 PARAMS 2 w a → DIALECT 2
* → DIALECT 3 → DIALECT 3
* → HIGHLIGHT → HIGHLIGHT
* → LANGUAGE german → LANGUAGE GERMAN
* → SORTBY nope → `nope` not loaded
* → LIMIT 0 1000001 → LIMIT
* → RETURN 9 a → RETURN
"""


@pytest.mark.parametrize(("query", "options", "error"), cases(ERRORS))
def test_error_names_the_cause(shop, query, options, error):
    with pytest.raises(CommandError, match=re.escape(error)):
        shop.search(query, options)


@pytest.mark.parametrize(
    ("part", "count", "error"),
    [
        ("(", 5000, "nested at most 128"),
        ("-", 5000, "nested at most 128"),
        ("x", 40_000, "at most 32768 characters"),
        ("x ", 300_000, "at most 524288 bytes"),
        ("w'" + "?" * 300 + "'", 1, "at most 256 characters"),
        ("$w ", 10, "with its parameters"),
    ],
)
def test_oversized_query_is_refused(shop, part, count, error):
    with pytest.raises(CommandError, match=error):
        shop.search(part * count, "PARAMS 2 w", "y" * 100_000)


def test_deepest_query_is_executed(shop):
    assert shop.keys("-" * 126 + "@t:part") == shop.keys("(zz|" * 127 + "part" + ")" * 127) == "c"


def test_deepest_query_of_dialect_1_is_executed(shop):
    assert shop.keys("@t:" * 127 + "part", "DIALECT 1") == "c"
    assert shop.keys("(zz|" * 127 + "part" + ")" * 127, "DIALECT 1") == "c"


def test_verbatim_turns_stems_off(shop):
    assert shop.keys("jumps", "VERBATIM") == "b"


def test_own_stop_words_replace_the_default_ones():
    store = SearchedStore("STOPWORDS 1 Fox SCHEMA t TEXT")
    store.write("HSET a t 'the fox'")
    assert (store.keys("the"), store.keys("fox")) == ("a", "")


@given(
    st.text("aB \\.\n", max_size=30) | st.text(st.characters(max_codepoint=127)), st.integers(1, 5)
)
def test_words_and_tags_do_not_depend_on_the_window(shop, text, window):
    def split():
        field = shop.store.indexes[b"i"].schema.fields[2]
        parts = *words.words_in(text, frozenset("a")), *words.tags_in(field, text.replace(".", ","))
        return [word for part in parts for word in part]

    whole = split()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(words, "_WINDOW", window)
        assert split() == whole


@given(st.text("ab?*", max_size=7), st.lists(st.text("ab", max_size=9)), st.integers(1, 3))
def test_wildcard_pattern_matches_as_in_a_shell(pattern, terms, window):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(wildcards, "_WINDOW", window)
        assert finished(wildcards.fitting(pattern, terms)) == fnmatch.filter(terms, pattern)


def test_wildcard_pattern_takes_short_steps_in_a_long_term():
    costs = [*wildcards.fitting("*" + "a?" * 100 + "b*", ["a" * 100_000])]
    assert (len(costs) > 90, max(costs) < 5000) == (True, True)


def finished(steps):
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            return stop.value


def is_near(one, other, limit):
    if limit < 0 or not (one and other):
        return len(one + other) <= limit
    return (
        is_near(one[1:], other[1:], limit - (one[0] != other[0]))
        or is_near(one[1:], other, limit - 1)
        or is_near(one, other[1:], limit - 1)
    )


@given(st.lists(st.text("abé", min_size=1, max_size=6), min_size=1), st.integers(1, 3))
def test_fuzzy_match_is_the_levenshtein_distance(texts, limit):
    expected = [one for one in texts if is_near(texts[0], one, limit)]
    assert near_words(texts[0], texts, limit) == expected
