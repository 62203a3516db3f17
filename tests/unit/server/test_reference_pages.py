"""The reference pages on commands and errors match the code."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from raftkv import seams
from raftkv.resp import parser
from raftkv.server import dispatch
from raftkv.server.clients import memory_budget, reply_queue
from raftkv.server.forwarding import forwarder as forwarding
from raftkv.server.pipeline import multi_exec, request_pipeline
from tests.support.server.command_table import TABLE
from tests.tools.commands_page import TITLES
from tests.tools.reference_pages import DOCS

ERRORS = (DOCS / "reference" / "errors.md").read_text()
FAILURES = [
    value
    for value in vars(seams).values()
    # The replica reports a discarded entry to clients as "not leader".
    if isinstance(value, seams.Failure) and value is not seams.DISCARDED
]


def test_every_group_has_a_title() -> None:
    assert {spec.group for spec in TABLE.all()} == set(TITLES)


def _section(title: str) -> str:
    return ERRORS.split(f"## {title}\n")[1].split("\n## ")[0]


@pytest.mark.parametrize("failure", FAILURES, ids=repr)
def test_every_failure_has_its_row(failure: seams.Failure) -> None:
    if failure is seams.NO_LEADER:
        assert "| `CLUSTERDOWN` |" in ERRORS
        return
    title = "Reasons for NOTAPPLIED" if failure.definite else "Reasons for UNKNOWN"
    assert f"| `{failure.reason}` |" in _section(title)


@pytest.mark.pure
def test_every_reason_in_the_code_has_its_row() -> None:
    for module in (memory_budget, dispatch, forwarding, multi_exec, reply_queue, request_pipeline):
        source = Path(module.__file__).read_text()
        for kind, reason in re.findall(r'"(NOTAPPLIED|UNKNOWN) ([a-z ]+)"', source):
            assert f"| `{reason}` |" in _section(f"Reasons for {kind}"), reason
        for reason in re.findall(r'_lose\(number, "([^"]+)"\)', source):
            assert f"| `{reason}` |" in _section("Reasons for NOTAPPLIED")
            assert f"| `{reason}` |" in _section("Reasons for UNKNOWN")


@pytest.mark.pure
def test_every_error_of_the_protocol_is_named() -> None:
    source = Path(parser.__file__).read_text()
    texts = re.findall(r'_fail\(f?"([^"{]+)', source)
    assert len(texts) >= 6
    for text in texts:
        assert text.strip().removesuffix(" '").split(" '")[0] in ERRORS, text
