"""The pytest plugin in another project: the examples of the manual, run as written."""

import os
import re
import subprocess
import sys

import pytest

from tests.support.repo import ROOT, project

pytestmark = pytest.mark.slow

((NAME, MODULE),) = project()["project"]["entry-points"]["pytest11"].items()


def run_pytest(directory, *arguments):
    """Run pytest with the plugin of this tree, whether or not the package is installed."""
    result = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-W", "error", "-p", MODULE, *arguments],
        cwd=directory, capture_output=True, text=True, timeout=200, check=False,
        env={**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
    )  # fmt: skip
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def test_the_examples_pass_as_written(tmp_path):
    text = (ROOT / "docs/howto/testing.md").read_text(encoding="utf-8")
    blocks = re.findall(r"^```python\n(.*?)^```$", text, re.DOTALL | re.MULTILINE)
    for number, block in enumerate(blocks):
        if "def test_" in block:
            (tmp_path / f"test_{number}.py").write_text(block, encoding="utf-8")
    assert "4 passed" in run_pytest(tmp_path)


EMPTY_EACH_TIME = """
import pytest
from raftkv import Client

@pytest.mark.parametrize("turn", range(8))
def test_empty(raftkv_url, turn):
    with Client(raftkv_url) as client:
        assert client.dbsize() == 0
        assert client.incr("visits") == 1

def test_no_fixture_comes_unasked(request):
    assert not [name for name in request.fixturenames if "raftkv" in name]
"""


def test_each_test_gets_an_empty_node_under_xdist(tmp_path):
    (tmp_path / "test_empty.py").write_text(EMPTY_EACH_TIME, encoding="utf-8")
    assert "9 passed" in run_pytest(tmp_path, "-p", "xdist.plugin", "-n", "2")


NOT_REWRITTEN = """
import importlib.machinery, pytest

def test_loader():
    pytest.register_assert_rewrite("raftkv")  # as pytest does for an installed plugin
    from raftkv import errors
    assert isinstance(errors.__loader__, importlib.machinery.SourceFileLoader)
"""


def test_pytest_does_not_rewrite_the_package(tmp_path):
    (tmp_path / "test_loader.py").write_text(NOT_REWRITTEN, encoding="utf-8")
    assert "1 passed" in run_pytest(tmp_path)


LOAD = f"""
import sys, pytest
before = set(sys.modules)
import {MODULE} as plugin
print(*sorted(set(sys.modules) - before), *(name for name in vars(plugin) if "pytest_" in name))
"""


def test_loading_imports_nothing_else_and_defines_no_hook():
    loaded = subprocess.check_output([sys.executable, "-c", LOAD], cwd=ROOT, text=True)
    assert (NAME, loaded.split()) == ("raftkv", ["raftkv", MODULE])
