"""The dependencies ask for nothing that lacks a wheel; `tests.tools.wheels` asks the registry."""

from __future__ import annotations

import pytest
from packaging.specifiers import SpecifierSet

from tests.support.repo import ROOT, project
from tests.tools.wheels import PLATFORMS, pins, python_versions, requirements


def wanted(python: str, platform: str) -> dict[str, SpecifierSet]:
    found = requirements(python, PLATFORMS[platform])
    by_name = {one.name: one.specifier for one in found}
    assert len(by_name) == len(found)
    return by_name


def test_the_classifiers_begin_with_the_oldest_python_and_leave_none_out() -> None:
    versions = python_versions()
    assert project()["project"]["requires-python"] == f">={versions[0]}"
    assert versions == [f"3.{minor}" for minor in range(11, 16)]


@pytest.mark.parametrize("platform", PLATFORMS)
def test_only_the_fast_stemmer_depends_on_the_python_version(platform: str) -> None:
    oldest = wanted("3.11", platform)
    is_linux_arm = platform in ("glibc ARM64", "musl ARM64")
    assert (oldest.pop("pystemmer", None) is None) == is_linux_arm
    assert oldest == wanted("3.14", platform) == wanted("3.15", platform)


@pytest.mark.parametrize("platform", PLATFORMS)
def test_only_intel_macs_stay_with_an_older_cryptography(platform: str) -> None:
    versions = wanted("3.13", platform)["cryptography"]
    assert "48.0.1" in versions
    assert ("49.0.0" in versions) == (platform != "macOS x86-64")


def test_the_oldest_python_does_not_hold_back_numpy_for_the_newest() -> None:
    """The last numpy for one Python has no wheels for those that came after it."""
    oldest, *_, newest = python_versions()
    versions = [
        str(one.specifier)
        for python in (oldest, newest)
        for one in pins(python, PLATFORMS["glibc x86-64"])
        if one.name == "numpy"
    ]
    assert len(versions) == len(set(versions)) == 2


def test_wheels_are_compiled_for_every_supported_python() -> None:
    tags = ["cp" + version.replace(".", "") for version in python_versions()]
    assert project()["tool"]["cibuildwheel"]["build"] == [f"{tag}-*" for tag in tags]
    workflow = (ROOT / ".github" / "workflows" / "wheels.yml").read_text(encoding="utf-8")
    assert f"python: [{', '.join(tags)}]" in workflow
