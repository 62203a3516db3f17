"""Code compares the cluster version with the name of a feature, never with a number."""

import re

import pytest

from raftkv.kv.catalog import cluster_version
from tests.support.repo import modules

NUMBERED = re.compile(
    r"\bVERSION_\d+\b"
    r"|(cluster_version|\.level) ([<>]=?|[=!]=|(not )?in) \(?[1-9]"
    r"|\b[1-9]\d* ([<>]=?|[=!]=) [\w.()]*(cluster_version|\.level)\b"
)


def other_sources():
    paths = modules().items()
    return {
        name: path.read_text("utf-8") for name, path in paths if name != cluster_version.__name__
    }


def test_no_module_compares_with_a_version_number():
    found = [
        f"{name}: {line.strip()}"
        for name, source in other_sources().items()
        for line in source.splitlines()
        if ("version" in line.lower() or "level" in line) and NUMBERED.search(line)
    ]
    assert not found, "name the feature in kv/catalog/cluster_version.py"


@pytest.mark.parametrize(
    "line",
    [
        "version < cluster_version.VERSION_4",
        "store.cluster_version >= 4",
        "store.cluster_version in (1, 2)",
        "3 < replica.status().level",
    ],
)
def test_a_numbered_comparison_is_recognized(line):
    assert NUMBERED.search(line)


def test_todays_commands_do_not_know_the_cluster_version():
    """What an earlier version did differently is an old rule, in kv/old/."""
    found = [
        f"{name}: {line.strip()}"
        for name, source in other_sources().items()
        if name.startswith(("raftkv.kv.commands.", "raftkv.kv.scripts.", "raftkv.kv.rdb."))
        for line in source.splitlines()
        if re.search(r"\bcluster_version\b", line)
    ]
    assert not found
