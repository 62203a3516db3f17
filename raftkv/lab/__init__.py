"""Clusters that are made to be hurt: real nodes, with links, disks and clocks that can fail.

`raftkv lab` and the scripts in tests/chaos are built from these parts:

* `nodes`: one member, whose process can be killed and frozen;
* `wishes` and `node`: what its disk and its clock do, changed while it runs;
* `links`: the directions between nodes, which can be cut and slowed; `proxies` does it
  without privileges, tests/support/chaos/network.py to the packets themselves;
* `faults`: each thing that can be done to these, until it is undone again.

`cluster`, `load`, `scenarios`, `run`, `reasons` and `verdict` are the run of `raftkv lab`
itself. With `--web` visitors of a page lead it: `guide` and `hands` do what they wish,
`reports`, `book` and `picture` tell the page, `site` serves it, `saved` keeps the run.
Nothing here reaches a cluster that it has not started.
"""
