"""The programs of docs/howto/search.md, as they are written there."""

import os
import re
import subprocess

import pytest

from raftkv.testing import LocalCluster
from tests.support.cluster.one_url import code_block
from tests.support.cluster.processes import WAIT_S
from tests.support.programs import NO_TRACING, PYTHON_OF_SEARCH_APPS, require_application
from tests.support.repo import ROOT

PAGE = ROOT / "docs" / "howto" / "search.md"


@pytest.mark.slow
def test_the_programs_print_what_their_comments_say():
    require_application("langgraph", PYTHON_OF_SEARCH_APPS)
    program = "".join(
        code_block(f"# {name}.py", PAGE) for name in ("agent", "books", "namespaces", "schema")
    )
    with LocalCluster(nodes=1) as node:
        urls = dict.fromkeys(("REDIS_URL", "REDIS_OM_URL"), node.resuming_url)
        printed = subprocess.check_output(
            [PYTHON_OF_SEARCH_APPS, "-c", program],
            env=os.environ | NO_TRACING | urls,
            text=True,
            timeout=2 * WAIT_S,
        )
    assert printed.splitlines() == re.findall(r"print\(.*\)  # (.*)", program)


def test_the_guide_installs_the_versions_that_ci_tests():
    pins = code_block("pip install", PAGE).split()[2:]
    assert set(pins) <= set((ROOT / ".ci" / "run").read_text().split())
