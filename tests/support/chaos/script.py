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

from tests.support.chaos import network
from tests.support.cluster.processes import RealCluster
from tests.support.cluster.production import (
    ProductionCluster,
    Profile,
    add_profile_options,
    asks_for_profile,
    profile_of,
)

FINDS_THE_LEADER = "our Python client finds the leader itself"


class Script:
    """One run of a chaos script.

    Args:
        description: The script's docstring, shown by --help.
        default_duration_s: Default for --duration.
        no_production: Why the script refuses the production profile, if it does.
        no_via: Why it refuses --via, if it does.

    Attributes:
        parser: The argument parser; scripts may add options.
        arguments: Parsed options.
        random: Seeded by --seed.
        directory: Holds data and logs; deleted after a successful run.
        profile: The production profile, if the options ask for it.
        title: Name, seed and profile.
    """

    def __init__(
        self,
        description: str | None,
        *,
        default_duration_s: float,
        no_production: str = "",
        no_via: str = "",
    ) -> None:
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
        add_profile_options(self.parser)
        self._no_production = no_production
        self._no_via = no_via
        self.profile: Profile | None = None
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

    def add_number(self, flag: str, default: float, text: str, metavar: str = "N") -> None:
        """Add an option of the type of its default, which its help shows."""
        self.parser.add_argument(
            flag, type=type(default), default=default, metavar=metavar, help=f"{text} ({default:g})"
        )

    def say(self, text: str) -> None:
        print(f"{self.elapsed_s:7.1f} s  {text}", flush=True)

    def cluster(self, *overrides: str, directory: Path | None = None) -> RealCluster:
        """Return an unstarted cluster, for a `with` block."""
        directory, size = directory or self.directory, self.arguments.nodes
        if self.profile:
            return ProductionCluster(directory, self.profile, size=size, overrides=overrides)
        return RealCluster(directory, size=size, overrides=overrides)

    def _choose_profile(self) -> None:
        if not asks_for_profile(self.arguments):
            return
        if self._no_production:
            self.parser.error(f"the production profile does not apply: {self._no_production}")
        if self._no_via and self.arguments.via:
            self.parser.error(f"--via does not apply: {self._no_via}")
        self.profile = profile_of(self.arguments)

    def main(self, run: Callable[[Script], str], arguments: Sequence[str] | None) -> int:
        """Parse the options, call `run`, print its summary, and return the exit code."""
        self.arguments = self.parser.parse_args(arguments)
        if not 3 <= self.arguments.nodes <= 5:
            self.parser.error(f"--nodes must be 3 to 5, not {self.arguments.nodes}")
        self._choose_profile()
        if self.profile and self.profile.is_shaped and arguments is None:
            network.enter()
        seed = self.arguments.seed
        if seed is None:
            seed = random.SystemRandom().getrandbits(32)
        self.random = random.Random(seed)
        name = Path(sys.modules[run.__module__].__file__ or "chaos").stem
        self.directory = Path(tempfile.mkdtemp(prefix=f"{name}-", dir=self.arguments.dir))
        self.title = f"{name} --seed {seed} {self.profile or ''}".rstrip()
        self._started_s = time.monotonic()
        self.say(f"{self.title} in {self.directory}")
        try:
            with ended_by_sigterm():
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
def ended_by_sigterm() -> Iterator[None]:
    """Turn SIGTERM into an exception, so that child processes are cleaned up."""

    def leave(number: int, frame: object) -> None:
        raise SystemExit(128 + number)

    before = signal.signal(signal.SIGTERM, leave)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)
