"""The prefix tree finds what a comparison with every prefix would find."""

from hypothesis import given
from hypothesis import strategies as st

from raftkv.server.push.prefix_tree import PrefixTree

NAMES = st.lists(st.sampled_from(b"\0ab"), max_size=5).map(bytes)


@given(st.lists(st.tuples(NAMES, st.integers(0, 1)), max_size=30), NAMES)
def test_it_agrees_with_a_list_while_listeners_come_and_go(toggled, key):
    tree, present = PrefixTree(), []
    for listener in [*toggled, *toggled]:
        if listener in present:
            present.remove(listener)
            tree.remove(listener[0], listener)
        else:
            present.append(listener)
            tree.add(listener[0], listener)
        assert sorted(tree) == sorted(present)
        for name in (key, listener[0] + key):
            expected = [one for one in present if name.startswith(one[0])]
            found = [one for group in tree.matching(name) for one in group]
            assert found == sorted(expected, key=lambda one: one[0])
    assert not tree
