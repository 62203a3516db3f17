"""Every file in cluster-configs/ can be used as it is."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

import pytest

from raftkv.config.loader import SETTINGS, load_config
from raftkv.deploy.cluster_files import write_cluster
from tests.support.repo import ROOT

CONFIGS = ROOT / "cluster-configs"
FILES = sorted(CONFIGS.rglob("*.toml"))


@pytest.mark.parametrize("path", FILES, ids=[str(path.relative_to(CONFIGS)) for path in FILES])
def test_a_file_loads_without_a_warning(path: Path) -> None:
    assert load_config(path).warnings == ()


def test_the_config_directory_has_no_untested_files() -> None:
    """The directories that are left out here have tests of their own."""
    others = {"container", "helm", "kubernetes", "monitoring"}
    found = {path for path in CONFIGS.rglob("*") if path.is_file()} - set(FILES)
    assert {path.relative_to(CONFIGS).parts[0] for path in found} <= others


def test_the_local_cluster_is_what_init_writes_for_redirects(tmp_path: Path) -> None:
    files = write_cluster(tmp_path, nodes=3, working_directory=tmp_path, routing="redirect")
    assert {path.name for path in files.configs} == {path.name for path in CONFIGS.glob("*.toml")}
    for path in files.configs:
        assert (CONFIGS / path.name).read_text() == path.read_text()


def test_the_five_nodes_are_what_the_same_template_writes(tmp_path: Path) -> None:
    files = write_cluster(
        tmp_path,
        nodes=5,
        base_port=7501,
        data_directory="data/five-nodes",
        working_directory=tmp_path,
    )
    stored = CONFIGS / "five-nodes"
    assert {path.name for path in files.configs} == {path.name for path in stored.iterdir()}
    for path in files.configs:
        assert (stored / path.name).read_text() == path.read_text()


@pytest.mark.parametrize("node_id", ["r1", "r2", "r3"])
def test_one_production_file_serves_every_node(node_id: str) -> None:
    path = CONFIGS / "production" / "node.toml"
    config = load_config(path, environment={"RAFTKV_NODE_ID": node_id}).config
    assert config.node.id == node_id
    assert config.durability.sync == "always"


def test_commented_out_production_limits_show_the_defaults() -> None:
    text = (CONFIGS / "production" / "node.toml").read_text()
    limits = text.split("[limits]")[1]
    shown = tomllib.loads(
        "\n".join(re.findall(r'^# (\w+ = (?:\d+|true|""))$', limits, re.MULTILINE))
    )
    assert shown == {
        key.removeprefix("limits."): setting.default
        for key, setting in SETTINGS.items()
        if key.startswith("limits.")
    }
