"""Fuzz targets for the parsers of JSON and of paths."""

import json

from raftkv.errors import CommandError
from raftkv.kv.json.canonical import canonical
from raftkv.kv.json.outline import Outline
from raftkv.kv.json.path_parser import parse_path
from raftkv.kv.json.paths import unpack_path
from raftkv.kv.json.selection import select
from raftkv.kv.json.splices import Splices, reverted
from tests.support.fuzz.target import Target

DOCUMENT = rb'{"a":[1,-2.5e-7,{"a":null,"b":"x,\"]\u0001"},[]],"b":{"a":true,"":{}}}'
PATHS = rb"""
    . a[0].b $..a $.*[1:-1:2] $['a',"\u0062"][0,-1] $..[?(@.a==null||!(@<=$.a[0]&&@.b!='x'))]
"""


def run_path(data):
    """A path must be rejected, or match whole values, whose removal leaves a valid document."""
    splices = Splices(DOCUMENT, 0)
    try:
        path = unpack_path(parse_path(data))
        nodes = select(splices.outline, path.steps)
    except CommandError:
        return
    assert json.loads(path.text).encode() == data
    assert bool(path.steps) == (data not in (b"$", b"."))
    for text in map(splices.outline.text_of, nodes):
        assert canonical(text) == text
    if path.steps:
        splices.remove(nodes)
        text, edit = splices.applied()
        assert (canonical(text), reverted(text, edit)) == (text, DOCUMENT)


def run_text(data):
    """A text must be rejected, or keep its value, and so must each of its children."""
    try:
        text = canonical(data)
    except CommandError:
        return
    value, outline = json.loads(data), Outline(text)
    assert (json.loads(text), canonical(text)) == (value, text)
    if isinstance(value, dict | list):
        children = [json.loads(outline.text_of(one)) for one in outline.children(outline.root)]
        assert children == list(value.values() if isinstance(value, dict) else value)


TARGETS = {
    "json_path": Target(run_path, PATHS.split),
    "json_text": Target(run_text, lambda: [DOCUMENT, rb' [ "\ud83d\ude00" , 1E2 ] ']),
}
