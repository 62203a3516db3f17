"""The marker's file is mapped, and other programs may do anything to it."""

import signal
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

OPEN = """
import faulthandler, mmap, os, signal
from raftkv.storage.apply_marker import ApplyMarker
faulthandler.enable()
marker = ApplyMarker()
marker.open("applying")
entry = marker.entry
"""


def run(directory, code):
    return subprocess.run(
        [sys.executable, "-c", OPEN + code],
        cwd=directory, capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip


def test_a_truncated_file_is_written_again(tmp_path):
    code = "os.truncate('applying', 0); entry[1], entry[0] = 5, 300; marker.save()"
    done = run(tmp_path, f"{code}; print(ApplyMarker().open('applying'))")
    assert (done.returncode, done.stdout, done.stderr) == (0, "(300, 5)\n", "")


@pytest.mark.parametrize(
    "code",
    [
        "f = open('x', 'w+b'); f.truncate(9); m = mmap.mmap(f.fileno(), 9); f.truncate(0); m[0]",
        "signal.raise_signal(signal.SIGBUS)",
    ],
)
def test_any_other_bus_error_still_ends_the_process_with_its_stack(tmp_path, code):
    done = run(tmp_path, code)
    assert (done.returncode, "Bus error" in done.stderr) == (-signal.SIGBUS, True)
