"""Random JSON values and paths, and a model of paths on trees of Python objects."""

import json
import operator

from hypothesis import strategies as st

# Strings that resemble structure are the hard case for code that works on text.
NAMES = st.sampled_from(["a", "a", "b", "", '"a":', ",", ":", "\\", "é\n", "'"])
STRINGS = NAMES | st.text('a"\\,:[]{}%;\x00\x7fé\U0001f600', max_size=12)
SCALARS = st.sampled_from([None, True, False, 0, 1, -7, 1.0, 2.5]) | STRINGS


def _containers(children):
    return st.lists(children, max_size=4) | st.dictionaries(NAMES, children, max_size=4)


VALUES = st.recursive(SCALARS, _containers, max_leaves=8)
DOCUMENTS = _containers(_containers(VALUES) | VALUES)
INDEXES = st.integers(-3, 3)
_COMPARISONS = {"==": operator.eq, "<": operator.lt, ">=": operator.ge}
_SELECTORS = st.one_of(
    st.none(),
    NAMES,
    INDEXES,
    st.builds(slice, st.none() | INDEXES, st.none() | INDEXES, st.integers(1, 2)),
    st.tuples(st.sampled_from(list(_COMPARISONS)), NAMES | INDEXES),
)
STEPS = st.lists(
    st.tuples(st.booleans(), st.lists(_SELECTORS, min_size=1, max_size=3)), min_size=1, max_size=2
)


def compact(value):
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()


def path_text(steps):
    return "$" + "".join(f"{'..' * deep}[{','.join(map(_text, some))}]" for deep, some in steps)


def _text(selector):
    if isinstance(selector, slice):
        return f"{selector.start}:{selector.stop}:{selector.step}".replace("None", "")
    if isinstance(selector, tuple):
        return f"?(@ {selector[0]} {json.dumps(selector[1])})"
    return "*" if selector is None else json.dumps(selector)


def places(tree, steps):
    """Return the container and the name or index of each match."""
    found = [([tree], 0)]
    for descends, selectors in steps:
        values = [parent[key] for parent, key in found]
        if descends:
            values = [one for value in values for one in _descendants(value)]
        found = [(value, key) for value in values for one in selectors for key in _keys(value, one)]
    return found


def _descendants(value):
    yield value
    for key in _keys(value, None):
        yield from _descendants(value[key])


def _keys(value, selector):
    if not isinstance(value, dict | list):
        return []
    keys = list(value if isinstance(value, dict) else range(len(value)))
    if isinstance(selector, tuple):
        compare, other = _COMPARISONS[selector[0]], selector[1]
        types = (str,) if isinstance(other, str) else (int, float)
        return [key for key in keys if type(value[key]) in types and compare(value[key], other)]
    if isinstance(selector, slice):
        return keys[selector] if isinstance(value, list) else []
    if isinstance(selector, int) and selector < 0:
        selector += len(keys)
    return [key for key in keys if selector in (None, key)]


def merged(target, patch):
    if not isinstance(patch, dict):
        return patch
    old = target if isinstance(target, dict) else {}
    new = old | {name: merged(old.get(name), value) for name, value in patch.items()}
    return {name: value for name, value in new.items() if patch.get(name, 0) is not None}
