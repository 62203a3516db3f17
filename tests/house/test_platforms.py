"""The dependencies ask for nothing that lacks a wheel; `tests.tools.wheels` asks the registry."""

from __future__ import annotations

import pytest
from packaging.specifiers import SpecifierSet

from tests.support.repo import ROOT, project
from tests.tools.wheels import PLATFORMS, python_versions, requirements


def wanted(python: str, platform: str) -> dict[str, SpecifierSet]:
    found = requirements(python, PLATFORMS[platform])
    by_name = {one.name: one.specifier for one in found}
    assert len(by_name) == len(found)
    return by_name


def test_the_classifiers_begin_with_the_oldest_python() -> None:
    versions = python_versions()
    assert project()["project"]["requires-python"] == f">={versions[0]}"
    assert versions == ["3.15"]


@pytest.mark.parametrize("platform", PLATFORMS)
def test_only_intel_macs_stay_with_an_older_cryptography(platform: str) -> None:
    versions = wanted("3.15", platform)["cryptography"]
    is_intel_mac = platform == "macOS x86-64"
    assert ("48.0.1" in versions, "51.0.1" in versions) == (is_intel_mac, not is_intel_mac)


def test_wheels_are_compiled_for_every_supported_python() -> None:
    tags = ["cp" + version.replace(".", "") for version in python_versions()]
    assert project()["tool"]["cibuildwheel"]["build"] == [f"{tag}-*" for tag in tags]
    workflow = (ROOT / ".github" / "workflows" / "wheels.yml").read_text(encoding="utf-8")
    assert f"python: [{', '.join(tags)}]" in workflow
