"""Samples what processes use during a long run, plots it, and finds what keeps growing."""

from __future__ import annotations

import contextlib
import html
import statistics
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path

import psutil

MIB = 1 << 20
SAMPLE_S = 5.0
MEMORY, DESCRIPTORS, THREADS, DISK = "memory, MiB", "descriptors", "threads", "data on disk, MiB"
# A ratio, because the speed of a shared machine can halve within an hour.
PROCESSOR = "processor time, % of the clients'"
# A gauge may grow by this factor, plus this much. The log is deleted in segments of 16 MiB.
_ALLOWANCES = {
    MEMORY: (1.05, 4), DESCRIPTORS: (1.05, 4), THREADS: (1.05, 2), DISK: (1.05, 16),
    PROCESSOR: (1.2, 0),
}  # fmt: skip
# Fewer samples have no meaningful averages. A node may have led only briefly.
_SAMPLES_MIN = 100
_WAITS_WINDOW_S = 30
_COLORS = ("#3b7dd8", "#d8423b", "#2f9e55", "#d88a3b", "#8a4fd0", "#555", "#2aa", "#c6a", "#990")
_WIDTH_PX, _HEIGHT_PX, _LEFT_PX = 900, 160, 60

# Pairs of a monotonic time in seconds and a value.
Series = list[tuple[float, float]]


class Gauges:
    """The samples of one run.

    Args:
        pids: Returns the id of each running process, by name.
        directories: The data directories, by the name of their process.
        clients_s: Returns the processor time that clients have used, whose steps always need the
            same work.
        duty: Returns the name under which the processor time of a process counts at present,
            because a leader has more work than a follower.

    Attributes:
        series: By gauge, the samples of each process.
    """

    def __init__(
        self,
        pids: Callable[[], Mapping[str, int]],
        directories: Mapping[str, Path],
        clients_s: Callable[[], float] = float,
        duty: Callable[[str], str] = str,
    ) -> None:
        self._pids, self._directories, self._duty = pids, directories, duty
        self._clients_s = clients_s
        # By process id, its processor time and that of the clients at the last sample.
        self._used: dict[int, tuple[float, float]] = {}
        self.series: dict[str, dict[str, Series]] = defaultdict(lambda: defaultdict(list))

    def sample_until(self, ended: threading.Event) -> None:
        while not ended.wait(SAMPLE_S):
            self.sample()

    def sample(self) -> None:
        clients_s, now_s = self._clients_s(), time.monotonic()
        for name, pid in self._pids().items():
            # A fault may end the process, and a snapshot may delete files.
            with contextlib.suppress(psutil.Error, FileNotFoundError):
                process = psutil.Process(pid)
                used_s = sum(process.cpu_times()[:2])
                before_s, clients_before_s = self._used.get(pid, (used_s, clients_s))
                self._used[pid] = used_s, clients_s
                if clients_s > clients_before_s:
                    percent = 100 * (used_s - before_s) / (clients_s - clients_before_s)
                    self.series[PROCESSOR][self._duty(name)].append((now_s, percent))
                for gauge, value in self._read(name, process):
                    self.series[gauge][name].append((now_s, value))

    def _read(self, name: str, process: psutil.Process) -> Iterator[tuple[str, float]]:
        # Without mapped files, which the kernel may drop from memory at any time.
        memory = process.memory_info()
        yield MEMORY, (memory.rss - memory.shared) / MIB
        yield DESCRIPTORS, process.num_fds()
        yield THREADS, process.num_threads()
        if directory := self._directories.get(name):
            yield DISK, sum(path.stat().st_size for path in directory.rglob("*")) / MIB

    def averages(self, gauge: str) -> Iterator[tuple[str, float, float]]:
        """Yield each process with its averages in the second and the last quarter of the run.

        The first quarter does not count, because bounded buffers fill during that time.
        """
        for name, samples in self.series[gauge].items():
            if gauge == PROCESSOR and len(samples) < _SAMPLES_MIN:
                continue
            values, quarter = [value for _, value in samples], len(samples) // 4
            early, late = values[quarter : 2 * quarter], values[-quarter:]
            yield name, _mean_of_middle_half(early), _mean_of_middle_half(late)

    def growth(self) -> list[str]:
        """Describe each gauge that has kept growing."""
        return [
            f"{name}: {gauge} grew from {early:.0f} to {late:.0f}"
            for gauge, (factor, allowance) in _ALLOWANCES.items()
            for name, early, late in self.averages(gauge)
            if late > factor * early + allowance
        ]

    def write_page(self, path: Path, title: str, waits_ms: Iterable[tuple[float, float]]) -> None:
        """Plot every gauge, and the waits of a client, as an HTML page."""
        windows = defaultdict(list)
        for moment_s, wait_ms in waits_ms:
            windows[moment_s - moment_s % _WAITS_WINDOW_S].append(wait_ms)
        charts = {gauge: dict(series) for gauge, series in [*self.series.items()]}
        for name, summarize in (("median", statistics.median), ("longest", max)):
            samples = [(start_s, summarize(waits)) for start_s, waits in sorted(windows.items())]
            charts[f"{name} wait for a write in {_WAITS_WINDOW_S} s, ms"] = {"client": samples}
        body = "".join(_chart(*chart) for chart in charts.items() if any(chart[1].values()))
        path.write_text(
            f'<!doctype html><meta charset="utf-8"><title>{html.escape(title)}</title>'
            f'<body style="font: 13px system-ui"><h1>{html.escape(title)}</h1>{body}',
            encoding="utf-8",
        )


def _mean_of_middle_half(values: list[float]) -> float:
    """Ignore the samples of faults. A median would jump, as processor time has ticks of 10 ms."""
    quarter = len(values) // 4
    return statistics.mean(sorted(values)[quarter : len(values) - quarter])


def _chart(title: str, lines: Mapping[str, Series]) -> str:
    moments, values = zip(*(sample for line in lines.values() for sample in line), strict=True)
    first_s, span_s, top = min(moments), max(moments) - min(moments) or 1, max(values) or 1
    shapes, legend = [], []
    for number, (name, samples) in enumerate(lines.items()):
        color = _COLORS[number % len(_COLORS)]
        points = " ".join(
            f"{_LEFT_PX + (moment_s - first_s) / span_s * _WIDTH_PX:.1f},"
            f"{10 + (1 - value / top) * _HEIGHT_PX:.1f}"
            for moment_s, value in samples
        )
        shapes.append(f'<polyline points="{points}" fill="none" stroke="{color}"/>')
        legend.append(f'<span style="color: {color}">{html.escape(name)}</span>')
    right_px, bottom_px = _LEFT_PX + _WIDTH_PX, 10 + _HEIGHT_PX
    return (
        f"<p><b>{title}</b>: {', '.join(legend)}</p>"
        f'<svg width="{right_px + 10}" height="{bottom_px + 20}">{"".join(shapes)}'
        f'<path d="M{_LEFT_PX} 10V{bottom_px}H{right_px}" fill="none" stroke="#999"/>'
        f'<text y="14">{top:.5g}</text><text y="{bottom_px}">0</text>'
        f'<text x="{right_px}" y="{bottom_px + 15}" text-anchor="end">{span_s / 60:.0f} min</text>'
        "</svg>"
    )
