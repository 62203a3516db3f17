"""The jobs on macOS have every loopback address that the tests use."""

import re

import pytest

from tests.support.loopback import ADDRESSES
from tests.support.repo import ROOT, tracked_files

# Also the beginning of an address that is computed.
ADDRESS = re.compile(r"(?<![\w.])127\.(?:\d+\.\d+\.\d+\b|(?:\d+\.){0,2}(?=[{%\"']))")
NEEDS_NO_ALIAS = {
    ("tests/integration/faults/test_leaks.py", "127.1."),  # only on Linux
    ("tests/unit/config/test_schema.py", "127.9.9.9"),  # only parsed
}


def test_the_tests_name_only_listed_addresses():
    found = {
        (name, address)
        for path in tracked_files()
        if (name := path.relative_to(ROOT).as_posix()).startswith("tests/")
        and path.suffix in (".js", ".py", ".sh")
        and name != "tests/house/test_loopback.py"
        for address in ADDRESS.findall(path.read_text(encoding="utf-8"))
        if address not in ("127.0.0.1", *ADDRESSES)
    }
    assert found == NEEDS_NO_ALIAS, "take the address from tests/support/loopback.py"


@pytest.mark.parametrize(
    ("source", "address"),
    [
        ('bind(("127.0.0.100", 0))', "127.0.0.100"),
        ('f"127.0.0.{number}"', "127.0.0."),
        ('"127.0.0." + last', "127.0.0."),
        ('"127.%d.0.1" % number', "127."),
    ],
)
def test_written_and_computed_addresses_are_recognized(source, address):
    assert ADDRESS.findall(source) == [address]


def test_every_job_on_macos_adds_the_listed_addresses():
    action = (ROOT / ".github/actions/loopback/action.yml").read_text(encoding="utf-8")
    assert "< tests/support/loopback.txt" in action
    jobs = [
        job
        for path in (ROOT / ".github/workflows").glob("*.yml")
        for job in re.split(r"(?m)^  [\w-]+:$", path.read_text(encoding="utf-8"))
        if "macos-" in job
    ]
    assert jobs
    for job in jobs:
        assert "- uses: ./.github/actions/loopback\n" in job
