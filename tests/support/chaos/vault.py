"""A backup machine: runs `backup follow`, and compares what it can restore with a model."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import sys
from collections import Counter
from typing import NamedTuple

from raftkv.backup.offline.replay import Moment
from raftkv.backup.restore import state_at
from raftkv.backup.source import open_backups
from raftkv.storage.encryption_keys import add_data_key, load_data_keys
from tests.support.cli.runner import run_command
from tests.support.cluster.processes import node_environment


def raftkv(*words, may_fail=False):
    """Run a command in this process, and return its standard output."""
    result = run_command(list(map(str, words)), env={"RAFTKV_PROFILE": "none"})
    if not isinstance(result.exception, SystemExit | None):
        raise result.exception
    assert may_fail or result.exit_code == 0, f"{words}: {result.stdout}{result.stderr}"
    return result.stdout


class Model(NamedTuple):
    """One history: counters, and increments that each take the next revision."""

    first_revision: int
    first_state: dict[bytes, int]
    writes: list[tuple[bytes, int]]

    @property
    def revision(self):
        return self.first_revision + len(self.writes)

    def state(self, revision):
        assert self.first_revision <= revision <= self.revision, f"there was no revision {revision}"
        state = Counter(self.first_state)
        for key, amount in self.writes[: revision - self.first_revision]:
            state[key] += amount
        return dict(state)


class Vault:
    """The archives of a cluster and of its predecessors.

    Attributes:
        models: By archive, the model of each of its histories.
    """

    def __init__(self, directory, random):
        self._directory, self._random = directory, random
        self.profile, self.password = directory / "vault.toml", directory / "vault.password"
        self.key_option = ("--key-file", directory / "vault.keys")
        add_data_key(str(self.key_option[1]))
        self._log = directory / "vault.log"
        self.models, self.restores, self._process = {}, 0, None

    @property
    def archive(self):
        return list(self.models)[-1]

    def new_archive(self, model):
        self.models[self._directory / f"archive{len(self.models)}"] = [model]

    def _follow(self, *words):
        return "backup", "follow", self.archive, "--profile", self.profile, *self.key_option, *words

    def keep_running(self):
        """Start `follow` unless it runs, as its unit would."""
        if self._process is None or self._process.poll() is not None:
            keep = self._random.choice(("2s", "2s", "20s"))
            words = self._follow("--json", "--interval", "0.05", "--keep", keep)
            with self._log.open("ab") as log:
                command = [sys.executable, "-m", "raftkv", *map(str, words)]
                self._process = subprocess.Popen(
                    command, env=node_environment(), stdout=log, stderr=log
                )

    def kill(self):
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def follow_once(self, *words):
        """Run `follow --once`, whose success must mean that the newest state can be restored."""
        self.kill()
        output = raftkv(*self._follow("--once", "--json", "--deadline", "60", *words))
        with self._log.open("a") as log:
            log.write(output)
        assert self.is_complete(), f"follow succeeded with {self.ranges(self.archive)}: {output}"

    def events(self):
        text = self._log.read_text()
        assert "Traceback" not in text, text[text.index("Traceback") :][:2000]
        lines = [json.loads(line) for line in text.splitlines() if line.endswith("}")]
        return Counter(line.get("event", "exit") for line in lines)

    def ranges(self, archive):
        """Return what `verify` calls restorable: the history, and the first and last revision."""
        output = raftkv("backup", "verify", archive, *self.key_option, "--json", may_fail=True)
        lines = map(json.loads, output.splitlines())
        return [(one.get("history", 1), *one["revisions"]) for one in lines if "revisions" in one]

    def is_complete(self):
        models, ranges = self.models[self.archive], self.ranges(self.archive)
        return bool(ranges) and ranges[-1][::2] == (len(models), models[-1].revision)

    @contextlib.contextmanager
    def paused(self):
        """Freeze `follow` at an arbitrary point, so that retention does not change the answer."""
        if self._process is None or self._process.poll() is not None:
            yield
            return
        os.kill(self._process.pid, signal.SIGSTOP)
        os.waitid(os.P_PID, self._process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def check(self):
        """Restore both ends and a random revision of each range, in this and an earlier archive."""
        keys = load_data_keys(str(self.key_option[1]))
        with self.paused():
            for archive in {self.archive, self._random.choice(list(self.models))}:
                for history, first, last in self.ranges(archive):
                    backups = open_backups(str(archive), keys, history)
                    for revision in {first, last, self._random.randint(first, last)}:
                        store = state_at(backups, Moment(revision)).store
                        found = {key: int(entry[0]) for key, entry, _ in store.entries()}
                        expected = self.models[archive][history - 1].state(revision)
                        assert found == expected, f"{archive}, history {history}, at {revision}"
                        self.restores += 1
