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
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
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


def is_about_gateways(query: str) -> bool:
    return re.search("raftkv[-_]gateway", query) is not None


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
def serving(directory: Path, config: str) -> Iterator[Prometheus]:
    """Run Prometheus with a config of the test's own."""
    (directory / "prometheus.yml").write_text(config)
    address = f"127.0.0.1:{free_port()}"
    command = [
        require_tool("prometheus"), "--config.file=prometheus.yml", "--storage.tsdb.path=data",
        f"--web.listen-address={address}",
    ]  # fmt: skip
    with (directory / "prometheus.log").open("wb") as log:
        process = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log)
    try:
        yield Prometheus(address)
    finally:
        process.kill()
        process.wait(30)


def running_prometheus(
    directory: Path,
    targets: Mapping[str, Sequence[str]],
    clock: Callable[[str], str] = shortened,
) -> contextlib.AbstractContextManager[Prometheus]:
    """Run Prometheus with the shipped files. With `clock=str`, their durations stay.

    `targets` replaces the example's lists, by the first word of their host names: `shop` and `jobs`
    for the nodes, `web` and `worker` for their gateways. The other lists become empty.
    """
    config, replaced = re.subn(
        r"targets: \[(\w+)-.*\]",
        lambda found: f"targets: {json.dumps(targets.get(found[1], []))}",
        (MONITORING / "prometheus.yml").read_text(),
    )
    assert replaced == config.count("targets:")
    assert config.count("targets: []") == replaced - len(targets)
    directory.mkdir()
    (directory / "alerts.yml").write_text(clock((MONITORING / "alerts.yml").read_text()))
    return serving(directory, clock(config))


def check_rules(
    directory: Path, rules: str, series: Iterable[Mapping[str, str]], *checks: Mapping[str, Any]
) -> None:
    """Have promtool evaluate rules on samples that are 15 s apart, and check some queries."""
    case = {"interval": "15s", "input_series": list(series), "promql_expr_test": checks}
    test = {"rule_files": ["rules.yml"], "evaluation_interval": "15s", "tests": [case]}
    (directory / "rules.yml").write_text(rules)
    (directory / "test.yml").write_text(json.dumps(test))
    done = subprocess.run(
        [require_tool("promtool"), "test", "rules", "test.yml"],
        cwd=directory, capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr


def critical_alerts(until_s: int, expected: Iterable[tuple[str, str]]) -> dict[str, Any]:
    """Return the check that only these alerts have fired so far. Each comes with its cluster."""
    labels = '{{alertname="Raftkv{}",severity="critical",raftkv_cluster="{}"}}'
    fired = 'max_over_time(ALERTS{alertstate="firing"}[1h])'
    return {
        "expr": f"group by (alertname, severity, raftkv_cluster) ({fired})",
        "eval_time": f"{until_s}s",
        "exp_samples": [
            {"labels": labels.format(*one).replace(',raftkv_cluster=""', ""), "value": 1}
            for one in expected
        ],
    }
