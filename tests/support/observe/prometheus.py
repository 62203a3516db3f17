"""A real Prometheus on loopback, with the files of cluster-configs/monitoring/ and a faster clock.

Only durations change: the intervals, ranges and offsets shrink by one factor, and `for` by another.
"""

from __future__ import annotations

import contextlib
import json
import re
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from tests.support.free_ports import free_port
from tests.support.programs import require_tool
from tests.support.repo import ROOT

MONITORING = ROOT / "cluster-configs" / "monitoring"
_FACTOR = 15
_FOR_FACTOR = 60
_UNIT_MS = {"s": 1000, "m": 60_000, "h": 3_600_000}


def shortened(text: str) -> str:
    """Return a config, rules or a query with every duration scaled down."""

    def shorten(found: re.Match[str]) -> str:
        factor = _FOR_FACTOR if found[1] == "for: " else _FACTOR
        return f"{found[1]}{int(found[2]) * _UNIT_MS[found[3]] // factor}ms"

    return re.sub(r"(\[|offset |for: |_interval: )(\d+)([smh])\b", shorten, text)


def dashboard_panels() -> list[dict[str, Any]]:
    return json.loads((MONITORING / "dashboard.json").read_text())["panels"]


def alert_names() -> list[str]:
    return re.findall(r"- alert: (\w+)", (MONITORING / "alerts.yml").read_text())


class Prometheus:
    """The HTTP API of a running server."""

    def __init__(self, address: str) -> None:
        self._address = address

    def get(self, path: str, **parameters: str) -> Any:
        url = f"http://{self._address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        with urllib.request.urlopen(url, timeout=30) as response:
            return json.load(response)["data"]

    def is_ready(self) -> bool:
        try:
            self.get("query", query="1")
        except urllib.error.HTTPError as refusal:
            refusal.close()
            return False
        except OSError:
            return False
        return True

    def query(self, expression: str) -> list[tuple[dict[str, str], float]]:
        """Return the labels and the current value of each series."""
        series = self.get("query", query=expression)["result"]
        return [(one["metric"], float(one["value"][1])) for one in series]


@contextlib.contextmanager
def running_prometheus(
    directory: Path, targets: Mapping[str, Sequence[str]]
) -> Iterator[Prometheus]:
    """Run Prometheus with the example's targets replaced by `targets`, by cluster name."""
    program = require_tool("prometheus")
    config, replaced = re.subn(
        r"targets: \[(\w+)-.*\]",
        lambda found: f"targets: {json.dumps(targets[found[1]])}",
        (MONITORING / "prometheus.yml").read_text(),
    )
    assert replaced == config.count("targets:") == len(targets)
    directory.mkdir()
    (directory / "prometheus.yml").write_text(shortened(config))
    (directory / "alerts.yml").write_text(shortened((MONITORING / "alerts.yml").read_text()))
    address = f"127.0.0.1:{free_port()}"
    command = [
        program, "--config.file=prometheus.yml", "--storage.tsdb.path=data",
        f"--web.listen-address={address}",
    ]  # fmt: skip
    with (directory / "prometheus.log").open("wb") as log:
        process = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log)
    try:
        yield Prometheus(address)
    finally:
        process.kill()
        process.wait(30)
