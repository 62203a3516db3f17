"""Where browsers find the page of a node, and how large its directory is."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from raftkv.admin.live import _DiskGauge, page_address


@pytest.mark.parametrize(
    ("admin", "peer", "page"),
    [
        ("127.0.0.1:7201", "127.0.0.1:7101", "127.0.0.1:7201"),
        ("10.0.0.5:7201", "node1:7101", "10.0.0.5:7201"),
        ("0.0.0.0:7201", "node1:7101", "node1:7201"),
        ("[::]:7201", "[fd00::1]:7101", "[fd00::1]:7201"),
        ("127.0.0.1:7201", "node1:7101", ""),
        ("0.0.0.0:7201", "", ""),
    ],
)
def test_the_page_address_replaces_a_wildcard_with_the_peer_host(admin: str, peer: str, page: str):
    assert page_address(admin, peer) == page


def test_the_directory_size_is_measured_in_the_background(tmp_path: Path) -> None:
    (tmp_path / "wal").mkdir()
    (tmp_path / "wal" / "one").write_bytes(b"x" * 700)
    (tmp_path / "two").write_bytes(b"x" * 77)
    gauge = _DiskGauge(str(tmp_path))
    end_s = time.monotonic() + 10
    while not gauge.free_bytes and time.monotonic() < end_s:
        gauge.refresh()
        time.sleep(0.001)
    assert gauge.used_bytes == 777
    assert gauge.free_bytes > 0


def test_a_missing_directory_measures_zero_bytes(tmp_path: Path) -> None:
    gauge = _DiskGauge(str(tmp_path / "nowhere"))
    gauge.refresh()
    assert gauge._thread is not None
    gauge._thread.join(10)
    assert (gauge.used_bytes, gauge.free_bytes) == (0, 0)
