"""`OrderedMap` behaves like a dict in which every write moves its key to the end."""

import random

from raftkv.kv.algorithms.ordered_map import OrderedMap


def test_every_version_keeps_its_entries_and_their_order():
    source, ordered, model, versions = random.Random(1), OrderedMap(), {}, []
    for step in range(3000):
        key = b"%d" % source.randrange(600)
        if model.pop(key, None) is not None and step % 2:
            ordered = ordered.without(key)
        else:
            ordered, model[key] = ordered.with_last(key, step), step
        if step % 100 == 0:
            versions.append((ordered, [*model.items()]))
    for version, items in versions:
        assert ([*version.items()], len(version)) == (items, len(items))
