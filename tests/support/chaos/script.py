"""Options, cluster directory, summary and exit code that all chaos scripts share.

A script prints one line per step, and a final summary that begins with `ok` or `FAILED`. It exits
with 0 or 1; on 1 it keeps the directory with data and logs and prints its path. SIGTERM and Ctrl-C
also end the processes that it started.
"""

from __future__ import annotations

import argparse
import contextlib
import random
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from tests.support.cluster.processes import Cluster


class Script:
    """One run of a chaos script.

    Args:
        description: The script's docstring, shown by --help.
        default_duration_s: Default for --duration.

    Attributes:
        parser: The argument parser; scripts may add options.
        arguments: Parsed options.
        random: Seeded by --seed.
        directory: Holds data and logs; deleted after a successful run.
        title: Name and seed.
    """

    def __init__(self, description: str | None, *, default_duration_s: float) -> None:
        self.parser = argparse.ArgumentParser(
            description=description, formatter_class=argparse.RawDescriptionHelpFormatter
        )
        self.parser.add_argument("--seed", type=int, default=None, metavar="N",
                                 help="repeat the random choices of a run")  # fmt: skip
        self.parser.add_argument(
            "--duration", type=float, default=default_duration_s, metavar="SECONDS",
            help=f"minimum duration, excluding the final checks ({default_duration_s:g})",
        )  # fmt: skip
        self.parser.add_argument("--nodes", type=int, default=3, metavar="N",
                                 help="cluster size, 3 to 5 (3)")  # fmt: skip
        self.parser.add_argument("--dir", type=Path, default=None, metavar="DIR",
                                 help="parent of the temporary directory")  # fmt: skip
        self.parser.add_argument("--keep", action="store_true",
                                 help="keep data and logs after a successful run")  # fmt: skip
        self.arguments = argparse.Namespace()
        self.random = random.Random()
        self._started_s = 0.0
        self.directory = Path()
        self.title = ""

    @property
    def elapsed_s(self) -> float:
        return time.monotonic() - self._started_s

    @property
    def is_over(self) -> bool:
        """Whether the duration has passed."""
        return self.elapsed_s >= float(self.arguments.duration)

    def say(self, text: str) -> None:
        print(f"{self.elapsed_s:7.1f} s  {text}", flush=True)

    @contextlib.contextmanager
    def cluster(self, *overrides: str) -> Iterator[Cluster]:
        """Yield an unstarted cluster, and end its processes afterwards."""
        with Cluster(self.directory, size=self.arguments.nodes, overrides=overrides) as cluster:
            yield cluster

    def main(self, run: Callable[[Script], str], arguments: Sequence[str] | None) -> int:
        """Parse the options, call `run`, print its summary, and return the exit code."""
        self.arguments = self.parser.parse_args(arguments)
        if not 3 <= self.arguments.nodes <= 5:
            self.parser.error(f"--nodes must be 3 to 5, not {self.arguments.nodes}")
        seed = self.arguments.seed
        if seed is None:
            seed = random.SystemRandom().getrandbits(32)
        self.random = random.Random(seed)
        name = Path(sys.modules[run.__module__].__file__ or "chaos").stem
        self.directory = Path(tempfile.mkdtemp(prefix=f"{name}-", dir=self.arguments.dir))
        self.title = f"{name} --seed {seed}"
        self._started_s = time.monotonic()
        self.say(f"{self.title} in {self.directory}")
        try:
            with _ended_by_sigterm():
                summary = run(self)
        except Exception as error:
            traceback.print_exc()
            first = (str(error) or repr(error)).splitlines()[0]
            print(f"FAILED {self.title}: {first}; data and logs: {self.directory}")
            return 1
        except BaseException:
            shutil.rmtree(self.directory, ignore_errors=True)
            raise
        if not self.arguments.keep:
            shutil.rmtree(self.directory, ignore_errors=True)
        print(f"ok {self.title}: {summary}; {self.elapsed_s:.0f} s in total", flush=True)
        return 0


@contextlib.contextmanager
def _ended_by_sigterm() -> Iterator[None]:
    """Turn SIGTERM into an exception, so that child processes are cleaned up."""

    def leave(number: int, frame: object) -> None:
        raise SystemExit(128 + number)

    before = signal.signal(signal.SIGTERM, leave)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)
