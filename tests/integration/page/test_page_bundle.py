"""The committed bundle of the live page is what its sources give, and their own tests hold.

Needs Node.js and the packages of raftkv/admin/dashboard (`npm ci` there), or the folder
with them in `NODE_MODULES_OF_PAGE`. Nothing is downloaded.
"""

from __future__ import annotations

import gzip
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.cluster.browser import modules_of_page
from tests.support.programs import report_absence, require_tool
from tests.support.repo import PACKAGE

pytestmark = pytest.mark.slow

SOURCES = PACKAGE / "admin" / "dashboard"
BUNDLE = PACKAGE / "admin" / "bundle"
COMPRESSED_BYTES_MAX = 200_000
LIMIT_S = 300


def bundled() -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in BUNDLE.iterdir()}


def test_the_bundle_is_small_and_whole() -> None:
    files = bundled()
    assert set(files) == {
        "index.html", "page.css", "page.js", "work.css", "work.js", "lab.html", "lab.css", "lab.js",
    }  # fmt: skip
    assert sum(len(gzip.compress(text)) for text in files.values()) < COMPRESSED_BYTES_MAX


@pytest.fixture
def workshop(tmp_path: Path) -> Path:
    """A copy of the sources beside the packages that build them."""
    require_tool("node")
    modules = modules_of_page()
    if not (modules / "vite").is_dir():
        report_absence("vite, for the live page,")
    copy = tmp_path / "dashboard"
    shutil.copytree(SOURCES, copy, ignore=shutil.ignore_patterns("node_modules"))
    (copy / "node_modules").symlink_to(modules.resolve())
    return copy


def run(workshop: Path, program: str, *arguments: str) -> None:
    result = subprocess.run(
        ["node", f"node_modules/{program}", *arguments],
        cwd=workshop, stdin=subprocess.DEVNULL, capture_output=True, text=True,
        timeout=LIMIT_S, check=False,
    )  # fmt: skip
    assert result.returncode == 0, result.stdout + result.stderr


def test_the_sources_give_the_bundle(workshop: Path) -> None:
    run(workshop, "vite/bin/vite.js", "build", "--logLevel", "warn")
    built = {path.name: path.read_bytes() for path in (workshop.parent / "bundle").iterdir()}
    assert built == bundled(), "run: npm run build, in raftkv/admin/dashboard"


def test_the_page_passes_its_type_check_and_unit_tests(workshop: Path) -> None:
    run(workshop, "typescript/bin/tsc", "--noEmit")
    run(workshop, "vitest/vitest.mjs", "run")
