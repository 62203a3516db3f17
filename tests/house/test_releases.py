"""Every release is recorded, so that later versions are tested against it."""

import re

import pytest
from packaging.version import Version

import raftkv
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.table import ROWS
from tests.support.releases import RELEASES, commands_of
from tests.support.repo import GOLDEN, ROOT

ADVICE = 'follow "Record a release" in docs/contributing.md'


def test_the_version_is_recorded_or_in_development():
    version = Version(raftkv.__version__)
    assert (version.base_version in RELEASES) != version.is_devrelease, ADVICE


def test_every_earlier_release_names_its_commit():
    unnamed = {version for version, release in RELEASES.items() if not release.commit}
    assert unnamed <= {raftkv.__version__}, ADVICE


def test_every_release_in_the_changelog_is_recorded():
    pages = [ROOT / "docs" / name for name in ("changelog.md", "releases.md")]
    text = "".join(page.read_text(encoding="utf-8") for page in pages)
    assert re.findall(r"^## ([\d.]+)$", text, re.MULTILINE) == [*reversed(RELEASES)], ADVICE


@pytest.mark.parametrize("version", RELEASES)
def test_a_release_has_its_golden_files(version):
    level = RELEASES[version].cluster_version
    names = [f"kv/log-{level}.bin"]
    if version == max(RELEASES, key=Version):
        names += [
            f"surface/{version}.json",
            f"surface/replies-{version}.bin",
            f"fields-{version}.json",
        ]
    if level >= cluster_version.VERSION_3:
        names.append(f"kv/log-{level}-commands.bin")
    assert not [name for name in names if not (GOLDEN / name).is_file()], ADVICE


def test_released_cluster_versions_are_closed_to_new_opcodes():
    released = max(release.cluster_version for release in RELEASES.values())
    assert released == cluster_version.LAST_RELEASED, ADVICE
    assert max(cluster_version.INTRODUCED_IN.values()) <= cluster_version.NEWEST, (
        "a new opcode needs a new cluster version"
    )


@pytest.mark.parametrize("version", RELEASES)
def test_rows_name_the_cluster_version_that_introduced_their_command(version):
    level, newest = RELEASES[version].cluster_version, cluster_version.NEWEST
    advice = f"the third line of a new row in table.py begins with v{newest}"
    claimed = {row.name.lower() for row in ROWS if row.cluster_version <= level}
    assert claimed == commands_of(level), advice
    assert max(row.cluster_version for row in ROWS) <= newest, advice
