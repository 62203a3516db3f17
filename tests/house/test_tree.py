"""The shape of the tree, and marks of unfinished work or of one person's machine."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support.repo import PACKAGE, ROOT, modules, tracked_files

TOP_LEVEL = {"LICENSE", "README.md", "cluster-configs", "docs", "pyproject.toml", "raftkv", "tests"}
TEXT_SUFFIXES = {".cfg", ".js", ".json", ".md", ".py", ".sh", ".toml", ".txt", ".yaml", ".yml", ""}
# A home directory, a scratch directory or a drive of whoever wrote the line.
MACHINE_PATH = re.compile(r"/(home|Users|root|work|tmp|private)/[\w.]|\b[A-Z]:\\\\?Users")
UNFINISHED = re.compile(r"\b(TODO|FIXME|XXX|HACK)\b|\bNotImplementedError\b")
TEST_MODULE = re.compile(
    r"(\btests(\.\w+)*\.|from \.[\w.]*?|from (tests|\.)[\w.]* import (\([^)]*?|.*?))"
    r"\b(test_\w+|conftest)\b"
)
OWN_ROOT = re.compile(r"(?<!sys\.path\.insert\(0, str\()Path\(__file__\)(\.resolve\(\))?\.parents")


def test_the_top_level_is_what_the_manual_says() -> None:
    names = {path.relative_to(ROOT).parts[0] for path in tracked_files()}
    names.discard("PKG-INFO")  # added to the sdist
    assert {name for name in names if not name.startswith(".")} == TOP_LEVEL


def text_files() -> list[Path]:
    this = Path(__file__).resolve()
    return [path for path in tracked_files() if path.suffix in TEXT_SUFFIXES and path != this]


def test_no_file_names_a_place_on_one_machine() -> None:
    found = [
        f"{path.relative_to(ROOT)}:{number}: {line.strip()[:80]}"
        for path in text_files()
        for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), start=1)
        if MACHINE_PATH.search(line)
    ]
    assert not found, "\n".join(found)


def test_no_file_has_a_marker_of_unfinished_work() -> None:
    found = [
        f"{path.relative_to(ROOT)}:{number}: {line.strip()[:80]}"
        for path in text_files()
        for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), start=1)
        if UNFINISHED.search(line)
    ]
    assert not found, "\n".join(found)


def docstring(path: Path) -> str:
    found = re.match(r'(?:#[^\n]*\n|\n)*r?"""(.*?)"""', path.read_text("utf-8"), re.DOTALL)
    return found[1].strip() if found else ""


def test_every_module_has_a_docstring() -> None:
    assert not [name for name, path in modules().items() if not docstring(path)]


def test_the_tests_that_modules_name_are_there() -> None:
    missing = [
        f"{module}: {name}"
        for module, path in modules().items()
        for name in re.findall(r"tests/[\w/]+\.py", docstring(path))
        if not (ROOT / name).is_file()
    ]
    assert not missing


def test_the_types_are_shipped() -> None:
    assert (PACKAGE / "py.typed").is_file()


def test_no_secret_is_tracked() -> None:
    assert not [path for path in tracked_files() if path.suffix == ".secret"]


def test_tests_use_fakes_not_mocks() -> None:
    for path in tracked_files():
        if path.is_relative_to(ROOT / "tests" / "unit") and path.suffix == ".py":
            assert not re.search(r"^\s*(import|from) +unittest", path.read_text(), re.MULTILINE), (
                path
            )


def python_files_of_tests() -> list[Path]:
    return [
        path
        for path in text_files()
        if path.suffix == ".py" and path.is_relative_to(ROOT / "tests")
    ]


def test_no_file_imports_from_a_test_file() -> None:
    """Shared code belongs in tests/support. The search is textual, so it covers strings too."""
    found = [
        f"{path.relative_to(ROOT)}: {match[0]}"
        for path in python_files_of_tests()
        for match in TEST_MODULE.finditer(path.read_text(encoding="utf-8"))
    ]
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    "source",
    [
        "from tests.unit.test_node import helper",
        "from tests.unit import test_node",
        "from tests.unit import (\n    other,\n    test_node,\n)",
        "from .test_node import helper",
        "from tests.unit.cli.conftest import Run",
        'subprocess.run([sys.executable, "-m", "tests.unit.test_node"])',
    ],
)
def test_every_form_of_import_from_a_test_file_is_recognized(source: str) -> None:
    assert TEST_MODULE.search(source)


def test_only_scripts_compute_the_root_from_their_own_path() -> None:
    """Other files import `ROOT` or `GOLDEN` from `tests.support.repo`."""
    found = [
        str(path.relative_to(ROOT))
        for path in python_files_of_tests()
        if path != ROOT / "tests" / "support" / "repo.py"
        and OWN_ROOT.search(path.read_text("utf-8"))
    ]
    assert not found
