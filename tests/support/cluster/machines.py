"""Stand-ins for a deployment with TLS, on which tests type the commands of docs/runbooks/.

A machine is a loopback address and a directory that stands for its root. Commands run in bash, with
the page's host names, ports and paths replaced. `systemctl` runs the unit files, `scp`
copies between the directories, and everything belongs to one user. Config files stay as raftkv
wrote them: variables redirect their paths and listening addresses.
"""

from __future__ import annotations

import contextlib
import re
import shlex
import signal
import ssl
import subprocess
import sys
from http.client import HTTPSConnection

from raftkv.errors import RaftKvError
from tests.support.cluster.fork_server import fork_server_of
from tests.support.cluster.processes import LOG_TAIL_LINES, WAIT_S, node_environment
from tests.support.deploy.systemd import UNITS
from tests.support.free_ports import free_base_port
from tests.support.programs import require_loopback_address
from tests.support.waiting import wait_until

NAMES = ("r1", "r2", "r3", "r4", "r5", "r6", "vault")

_PATH = re.compile(r"(?:(\w+)\.example\.net:)?(/etc/raftkv|/var/(?:lib|backups)/)")
_FUNCTIONS = f"""
raftkv() {{ {shlex.quote(sys.executable)} -m raftkv "$@"; }}
scp() {{ cp "$@"; }}
runuser() {{ shift 3; "$@"; }}
chown() {{ test -e "${{@: -1}}"; }}
"""


class Machines:
    """All machines, by name. `close` ends their processes."""

    def __init__(self, directory):
        self.directory = directory
        self.port = free_base_port(1)
        self.by_name = {name: Machine(self, name) for name in NAMES}

    def __getitem__(self, name):
        return self.by_name[name]

    def close(self):
        for machine in self.by_name.values():
            machine.power_off()

    def wait_until(self, condition, what):
        """Return the first true result of `condition`; connection errors count as false."""

        def attempt():
            with contextlib.suppress(OSError, RaftKvError):
                return condition()

        return wait_until(attempt, what, WAIT_S, details=self.log_tails, pause_s=0.05)

    def log_tails(self):
        return "\n".join(
            line
            for log in sorted(self.directory.glob("*/*.log"))
            for line in (str(log), *log.read_text().splitlines()[-LOG_TAIL_LINES:])
        )


class Machine:
    """One machine, with a shell and the processes of its services."""

    def __init__(self, machines, name):
        self.machines = machines
        self.host = require_loopback_address(NAMES.index(name) + 1)
        self.root = machines.directory / name
        for path in ("etc/raftkv", "var/lib"):
            (self.root / path).mkdir(parents=True)
        self.etc, self.data = self.root / "etc/raftkv", self.root / "var/lib/raftkv"
        self.client, peer, self.admin = (
            f"{self.host}:{machines.port + step}" for step in (0, 100, 200)
        )
        self.services = {}
        self.settings = {
            "RAFTKV_PROFILE": str(self.etc / "profile.toml"),
            "RAFTKV_NODE_DATA_DIR": str(self.data),
            "RAFTKV_SECURITY_PEER_SECRET_FILE": str(self.etc / "peer.secret"),
            "RAFTKV_SECURITY_PASSWORD_FILE": str(self.etc / "password"),
            "RAFTKV_TLS_CA_FILE": str(self.etc / "ca.pem"),
            "RAFTKV_TLS_CERT_FILE": str(self.etc / "node.pem"),
            "RAFTKV_TLS_KEY_FILE": str(self.etc / "node-key.pem"),
            "RAFTKV_LISTEN_CLIENT_TLS": self.client,
            "RAFTKV_LISTEN_PEER": peer,
            "RAFTKV_LISTEN_ADMIN": self.admin,
            # A typed command is not retried, so a busy machine must not cause elections.
            "RAFTKV_TIMING_ELECTION_TIMEOUT_MS": "[2000, 4000]",
        }

    def type(self, block, replacing=None):
        """Run a block, with its example values replaced; return the output. All must succeed."""
        for example, value in (replacing or {}).items():
            assert example in block
            block = block.replace(example, value)
        output = ""
        for part in re.split(r"^(systemctl .*)\n", self._local(block), flags=re.M):
            if part.startswith("systemctl "):
                self._systemctl(*part.split()[1:])
            elif part:
                output += self._bash(part)
        return output

    def is_ready(self):
        context = ssl.create_default_context(cafile=self.etc / "ca.pem")
        connection = HTTPSConnection(self.admin, timeout=WAIT_S, context=context)
        with contextlib.closing(connection):
            connection.request("GET", "/readyz?allow_witness")
            with connection.getresponse() as response:
                return response.status == 200

    def power_off(self):
        while self.services:
            _, process = self.services.popitem()
            process.kill()
            process.wait(WAIT_S)

    def _local(self, text):
        machines = self.machines
        text = re.sub(r":7([01])01\b", lambda it: f":{machines.port + 100 * int(it[1])}", text)
        text = _PATH.sub(lambda it: f"{(machines[it[1]] if it[1] else self).root}{it[2]}", text)
        return re.sub(r"(\w+)\.example\.net", lambda it: machines[it[1]].host, text)

    def _bash(self, script):
        result = subprocess.run(
            ["bash", "-euc", _FUNCTIONS + script],
            cwd=self.root, env=node_environment() | self.settings,
            stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=3 * WAIT_S,
            check=False,
        )  # fmt: skip
        assert result.returncode == 0, (
            f"{script}{result.stdout}{result.stderr}{self.machines.log_tails()}"
        )
        return result.stdout

    def _systemctl(self, *words):
        action, unit = " ".join(words[:-1]), words[-1]
        if action in ("stop", "disable --now"):
            if unit in self.services:
                self.services[unit].send_signal(signal.SIGTERM)
                self.services[unit].wait(WAIT_S)
                del self.services[unit]
            return
        assert action in ("start", "enable --now"), action
        assert unit not in self.services
        text = self._local((UNITS / f"{unit}.service").read_text())
        (command,) = re.findall(r"^ExecStart=/opt/raftkv/bin/raftkv (.*)", text, re.M)
        variables = dict(re.findall(r"^Environment=(\w+)=(.*)", text, re.M))
        command = re.sub(r"\$\{(\w+)\}", lambda found: variables[found[1]], command)
        self.services[unit] = fork_server_of(1).start(
            shlex.split(command), directory=self.root, log=self.root / f"{unit}.log",
            environment=node_environment() | self.settings | variables,
        )  # fmt: skip
