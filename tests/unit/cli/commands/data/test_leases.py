"""`raftkv lease` and `raftkv lock`, against the real front-end and store."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import Result

from raftkv import Client, Lock
from tests.support.cli.runner import run_command

ENDING = [signal.SIGTERM, signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGUSR1]


def run(address: str, *words: str) -> Result:
    return run_command(words, env={"RAFTKV_NODES": address})


def test_a_lease_can_be_granted_renewed_listed_and_revoked(address: str) -> None:
    assert run(address, "lease", "grant", "60000", "--id", "7").output == "7\n"
    assert run(address, "lease", "keepalive", "7").output == "60000\n"
    assert run(address, "exec", "KV", "SET", "k", "v", "LEASE", "7").exit_code == 0
    facts = json.loads(run(address, "lease", "ttl", "7", "--keys", "--json").output)
    assert (facts["id"], facts["keys"]) == (7, ["k"])
    assert run(address, "lease", "list").output == "7\n"
    assert run(address, "lease", "revoke", "7").output == "1\n"
    assert run(address, "lease", "list", "--json").output == "[]\n"
    refused = run(address, "lease", "revoke", "7")
    assert refused.exit_code == 1
    assert "NOLEASE" in refused.stderr
    assert run(address, "lease", "grant", "5").exit_code == 1


def test_a_command_runs_under_a_lock(address: str) -> None:
    program = ("sh", "-c", "test $RAFTKV_LOCK_TOKEN -gt 0 && exit 3")
    assert run(address, "lock", "l", "--", *program).exit_code == 3
    assert run(address, "lock", "l", "--", "true").exit_code == 0
    assert run(address, "exists", "l").output == "0\n"


def test_a_lock_that_others_hold_is_waited_for(address: str) -> None:
    with Client(address) as client, client.lock("l"):
        refused = run(address, "lock", "l", "--wait", "0", "--", "true")
    assert refused.exit_code == 1
    assert "held by another client" in refused.stderr


@pytest.mark.slow
def test_a_command_whose_lock_is_lost_is_ended(address: str) -> None:
    raftkv = f"{sys.executable} -m raftkv lease"
    steal = f"{raftkv} revoke $({raftkv} list -n {address}) -n {address}; exec sleep 60"
    lost = run(address, "lock", "l", "--ttl", "0.5", "--", "sh", "-c", steal)
    assert lost.exit_code == 5
    assert "lost" in lost.stderr


def test_a_lock_that_is_not_renewed_in_time_counts_as_lost(
    address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nobody else has it yet, so that giving it back succeeds."""
    monkeypatch.setattr(Lock, "is_held", False)
    lost = run(address, "lock", "l", "--", "sleep", "60")
    assert lost.exit_code == 5
    assert "lost" in lost.stderr


def runs(number: int) -> bool:
    """Whether a process runs; one that only waits to be reaped does not."""
    shown = subprocess.run(["ps", "-o", "stat=", "-p", str(number)], capture_output=True).stdout
    return bool(shown) and not shown.startswith(b"Z")


@contextlib.contextmanager
def locking(
    address: str, script: str, *options: str, before: str = ""
) -> Iterator[tuple[subprocess.Popen[str], int]]:
    """Run `raftkv lock l` with a script; yield its process, and the number of the script's."""
    # Under nohup they would be ignored in there, too; what is handled here is not.
    for number in ENDING:
        if signal.getsignal(number) == signal.SIG_IGN:
            signal.signal(number, lambda *_: None)
    words = [sys.executable, "-m", "raftkv", "lock", "l", "-n", address, *options]
    with subprocess.Popen(
        ["sh", "-c", f'{before} exec "$@"', "sh", *words, "--", "sh", "-c", script],
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
    ) as process:  # fmt: skip
        assert process.stdout is not None
        try:
            yield process, int(process.stdout.readline())
        finally:
            process.kill()


@pytest.mark.parametrize("number", ENDING)
def test_a_signal_ends_the_command_and_releases_the_lock(
    address: str, number: signal.Signals
) -> None:
    with locking(address, "echo $$; exec sleep 60") as (process, command):
        assert run(address, "exists", "l").output == "1\n"
        process.send_signal(number)
        assert process.wait(30) == 128 + number
    with pytest.raises(ProcessLookupError):
        os.kill(command, 0)
    assert run(address, "exists", "l").output == "0\n"


@pytest.mark.slow
def test_a_command_that_heeds_no_signal_is_killed(address: str) -> None:
    with locking(address, "trap '' TERM; echo $$; exec sleep 60") as (process, command):
        process.terminate()
        assert process.wait(30) == 128 + signal.SIGTERM
    with pytest.raises(ProcessLookupError):
        os.kill(command, 0)
    assert run(address, "exists", "l").output == "0\n"


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
def test_a_command_ends_before_its_lock_does_when_nobody_can_renew_it(
    address: str, number: signal.Signals
) -> None:
    # Not in the very moment in which the command starts and its guard hears of it.
    script = "sleep 0.3; echo $$; exec sleep 60"
    with locking(address, script, "--ttl", "3") as (process, command):
        with Client(address) as client:
            process.send_signal(number)
            while runs(command):
                assert client.exists("l"), "the next holder may begin, and the command runs still"
                time.sleep(0.02)
            # Nobody was there to give the lock back.
            assert client.exists("l")


def test_a_signal_that_is_ignored_ends_nothing(address: str) -> None:
    with locking(address, "echo $$; exec cat", before="trap '' HUP;") as (process, _):
        process.send_signal(signal.SIGHUP)
        assert process.communicate("still here", timeout=30)[0] == "still here"
        assert process.returncode == 0


def test_a_signal_ends_the_waiting_for_a_lock(
    address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def wait_until_a_signal_comes(*_: object, **__: object) -> bool:
        signal.raise_signal(signal.SIGTERM)
        return False

    monkeypatch.setattr(Lock, "acquire", wait_until_a_signal_comes)
    before = signal.getsignal(signal.SIGTERM)
    assert run(address, "lock", "l", "--", "true").exit_code == 128 + signal.SIGTERM
    assert signal.getsignal(signal.SIGTERM) == before


def test_a_command_that_a_signal_ended_gives_its_number_as_in_shells(address: str) -> None:
    killed = run(address, "lock", "l", "--", "sh", "-c", "kill -9 $$")
    assert killed.exit_code == 128 + signal.SIGKILL


@pytest.mark.parametrize(
    ("program", "code", "reason"),
    [("no-such-program", 127, "No such file"), ("not-executable", 126, "Permission denied"),
     ("of-no-format", 126, "Exec format error")],
)  # fmt: skip
def test_a_command_that_cannot_be_started_releases_the_lock(
    address: str, tmp_path: Path, program: str, code: int, reason: str
) -> None:
    (tmp_path / "not-executable").touch()
    (tmp_path / "of-no-format").touch(mode=0o755)
    path = str(tmp_path / program)
    failed = run(address, "lock", "l", "--", path)
    assert failed.exit_code == code
    assert failed.stderr == f"error: {path}: {failed.stderr.rpartition(': ')[2]}"
    assert reason in failed.stderr
    assert run(address, "exists", "l").output == "0\n"
    as_json = json.loads(run(address, "lock", "l", "--json", "--", path).stderr)
    assert reason in as_json["error"]
