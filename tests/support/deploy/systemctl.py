"""A stand-in for `systemctl` on the machines of `tests.support.deploy.hosts`.

It runs the installed unit's `ExecStart` as its `User`, with its `Environment`, `UMask` and state
directory, and waits for the start notification. It neither restarts nor confines the service.
Uses only the standard library.
"""

import contextlib
import os
import pwd
import re
import shlex
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

WAIT_S = 90
# A typed command is not retried, so a busy machine must not cause elections.
PATIENCE = {"RAFTKV_TIMING_ELECTION_TIMEOUT_MS": "[2000, 4000]"}


class Service:
    def __init__(self, name):
        self._text = Path(f"/etc/systemd/system/{name}.service").read_text()
        self._pid_file = Path(f"/run/{name}.pid")
        self._log = Path(f"/var/log/{name}.log")

    def _values(self, key):
        return re.findall(rf"^{key}=(.*)$", self._text, re.MULTILINE)

    def _value(self, key):
        (value,) = self._values(key)
        return value

    def _variables(self):
        python = {name: value for name, value in os.environ.items() if name.startswith("PYTHON")}
        return dict(one.split("=", 1) for one in self._values("Environment")) | python

    def _run_once(self):
        assert self._value("Type") == "oneshot"
        user = pwd.getpwnam(self._value("User"))
        for command in self._values("ExecStart"):
            subprocess.run(
                shlex.split(command.replace("$$", "$").replace("%%", "%")),
                cwd=self._value("WorkingDirectory"), env=self._variables(),
                user=user.pw_uid, group=user.pw_gid, extra_groups=[],
                umask=int(self._value("UMask"), 8), check=True, timeout=WAIT_S,
            )  # fmt: skip

    def _spawn(self, variables):
        assert not self._pid_file.exists()
        user = pwd.getpwnam(self._value("User"))
        with self._log.open("a") as log:
            process = subprocess.Popen(
                shlex.split(self._value("ExecStart")), cwd="/", env=self._variables() | variables,
                user=user.pw_uid, group=user.pw_gid, extra_groups=[],
                umask=int(self._value("UMask"), 8),
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True,
            )  # fmt: skip
        self._pid_file.write_text(str(process.pid))
        return process

    def start(self):
        match self._value("Type"):
            case "notify":
                self._start_and_wait()
            case "exec":
                self._spawn({})
            case _:
                self._run_once()

    def _start_and_wait(self):
        user = pwd.getpwnam(self._value("User"))
        state = Path("/var/lib", self._value("StateDirectory"))
        state.mkdir(int(self._value("StateDirectoryMode"), 8), exist_ok=True)
        os.chown(state, user.pw_uid, user.pw_gid)
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify:
            notify.bind("\0notify")
            notify.settimeout(0.1)
            process = self._spawn(PATIENCE | {"NOTIFY_SOCKET": "@notify"})
            end_s = time.monotonic() + WAIT_S
            while process.poll() is None and time.monotonic() < end_s:
                try:
                    if b"READY=1" in notify.recv(4096):
                        return
                except TimeoutError:
                    pass
        raise SystemExit(f"the service has not started; exit code: {process.returncode}")

    def stop(self):
        pid = int(self._pid_file.read_text())
        # It may have exited by itself, as the archive does after a restore.
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
        end_s = time.monotonic() + WAIT_S
        try:
            while time.monotonic() < end_s:
                os.kill(pid, 0)
                time.sleep(0.02)
        except ProcessLookupError:
            self._pid_file.unlink()

    def reload(self):
        command = self._value("ExecReload").replace("$MAINPID", self._pid_file.read_text())
        subprocess.run(shlex.split(command), check=True)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["daemon-reload"]:
            pass
        case ["enable", "--now", name] if name.endswith(".timer"):
            assert Path("/etc/systemd/system", name).exists()
        case ["start", name] | ["enable", "--now", name]:
            Service(name).start()
        case ["restart", name]:
            Service(name).stop()
            Service(name).start()
        case ["stop", name]:
            Service(name).stop()
        case ["reload", name]:
            Service(name).reload()
        case words:
            raise SystemExit(f"not played: systemctl {shlex.join(words)}")
