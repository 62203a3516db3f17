"""Linux machines on which tests type the deployment guides unchanged. Needs root.

A machine has its own network, mount and process namespaces, and so its own addresses, users and
host names. Changes to /etc and /usr/local go to an overlay; /opt, /var, /root and /tmp start empty.
All of it is in memory, and disappears with the test's process.

Only these commands are stand-ins:

* `python3 -m venv` installs no pip, and that environment's `pip install DIR` links to DIR and to
  the packages of the tests' environment, because there is no package index. It compiles nothing.
* `scp` is `cp`, with HOST:PATH leading into the other machine's files.
* `systemctl` is `tests/support/deploy/systemctl.py`.
"""

from __future__ import annotations

import os
import shlex
import site
import subprocess
import sys
from pathlib import Path

from tests.support.chaos.network import node_address, why_impossible
from tests.support.programs import report_absence, require_tool
from tests.support.repo import PACKAGE, ROOT
from tests.support.waiting import wait_until

WAIT_S = 120
ADMIN = "admin"
_PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_PYTHON = os.path.realpath(sys.executable)
_LOG_TAIL_LINES = 15

_PIP = f"""#!/bin/sh -eu
test "$1" = install
cd "$(dirname "$0")/.."
printf '%s\\n' "$(realpath "$2")" {shlex.join(site.getsitepackages())} \\
    > "$(echo lib/python3.*/site-packages)/raftkv.pth"
printf '#!/bin/sh\\nexec %s -P -m raftkv "$@"\\n' "$PWD/bin/python" > bin/raftkv
chmod 755 bin/raftkv
"""
_STAND_INS = f"""
python3() {{ {_PYTHON} "$@" --without-pip; install /run/pip "$3/bin/pip"; }}
scp() {{ cp $(printf '%s\\n' "$@" | sed -E 's|^([a-z0-9.]+):|/run/hosts/\\1|'); }}
systemctl() {{ {_PYTHON} -S /run/systemctl.py "$@"; }}
"""


def _boot_script():
    """Return the script that gives a machine its own files, and then waits for its end."""
    shared = {
        sys.base_prefix: "ro",
        sys.prefix: "ro",
        PACKAGE: "ro",
        ROOT / "cluster-configs": "ro",
    }
    if sys.pycache_prefix and os.path.isdir(sys.pycache_prefix):
        shared[sys.pycache_prefix] = "rw"
    shared = {Path(path): mode for path, mode in shared.items() if Path(path).parts[1] != "usr"}
    # Hiding the directories above them lets every user reach them, even in root's home.
    hidden = {"opt", "var", "root", "tmp", *(path.parts[1] for path in shared)}
    places = [(f"/run/{n}", shlex.quote(str(path)), shared[path]) for n, path in enumerate(shared)]
    return "\n".join([
        "umask 022; mount -t tmpfs -o mode=755 none /run; mkdir /run/hosts",
        f"cp {shlex.quote(str(Path(__file__).with_name('systemctl.py')))} /run/",
        f"printf %s {shlex.quote(_PIP)} > /run/pip",
        *(f"mkdir {kept}; mount --bind {path} {kept}" for kept, path, _ in places),
        *(f"mount -t tmpfs -o mode=755 none /{name}" for name in sorted(hidden)),
        *(f"mkdir -p {path}; mount --bind -o {mode} {kept} {path}" for kept, path, mode in places),
        "for path in /etc /usr/local; do",
        "  mkdir -p /run/upper$path /run/work$path",
        "  mount -t overlay -o lowerdir=$path,upperdir=/run/upper$path,workdir=/run/work$path"
        " none $path",
        "done",
        "rm -rf /etc/raftkv /usr/local/bin/raftkv /usr/local/src/raftkv",
        "mkdir -p /var/lib /var/log /etc/systemd/system /usr/local/src",
        f"ln -s {shlex.quote(str(ROOT))} /usr/local/src/raftkv",
        "echo 'hosts: files' > /etc/nsswitch.conf",
        "ip link set lo up",
        # The shell stays, as the process that collects the orphans.
        "echo booted; cat; exit",
    ])  # fmt: skip


class Host:
    """One machine, with a shell that remembers its exported variables."""

    def __init__(self, hosts, name):
        self._hosts = hosts
        self.name = f"{name}.example.net"
        self._environment = {"PATH": _PATH, "HOME": "/root"}
        if sys.pycache_prefix:
            self._environment["PYTHONPYCACHEPREFIX"] = sys.pycache_prefix
        self._process = subprocess.Popen(
            ["unshare", "--net", "--mount", "--propagation", "private", "--pid", "--kill-child",
             "sh", "-euc", _boot_script()],
            cwd="/", env=self._environment, text=True,
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        )  # fmt: skip
        self.pid = self._process.pid
        self._is_booted = False

    def wait_for_boot(self):
        line = self._process.stdout.readline()
        assert line == "booted\n", line
        self._is_booted = True

    def power_off(self):
        self._process.communicate(timeout=WAIT_S)

    def file(self, path):
        """Return the path by which the test reaches a file of this machine."""
        assert self._is_booted
        return Path(f"/proc/{self.pid}/root{path}")

    def log(self):
        path = self.file("/var/log/raftkv.log")
        return path.read_text() if path.exists() else ""

    def ip(self, *commands):
        subprocess.run(
            ["nsenter", f"--net=/proc/{self.pid}/ns/net", "ip", "-batch", "-"],
            input="\n".join(commands) + "\n", env=self._environment, text=True, check=True,
            timeout=WAIT_S,
        )  # fmt: skip

    def run(self, script):
        """Run commands as root in its home, up to the first that fails."""
        assert self._is_booted
        spaces = f"/proc/{self.pid}/ns"
        script = (
            f"umask 022; cd; {_STAND_INS}\ntest ! -e /run/exported || . /run/exported\n"
            f"{script}\nexport -p > /run/exported"
        )
        return subprocess.run(
            ["nsenter", f"--net={spaces}/net", f"--mount={spaces}/mnt",
             f"--pid={spaces}/pid_for_children", "bash", "-euc", script],
            env=self._environment, stdin=subprocess.DEVNULL, capture_output=True, text=True,
            timeout=WAIT_S, check=False,
        )  # fmt: skip

    def type(self, block):
        """Run commands, which must all succeed; return their output."""
        done = self.run(block)
        assert done.returncode == 0, (
            f"on {self.name}:\n{block}\n{done.stdout}{done.stderr}{self._hosts.log_tails()}"
        )
        return done.stdout


class Hosts:
    """The administrator's machine and r1, r2, ..., each linked to it. Use it in a `with` block."""

    def __init__(self, nodes):
        if os.geteuid() != 0:
            report_absence("root, which machines with their own users need,")
        for program in ("useradd", "runuser"):
            require_tool(program)
        if why := why_impossible():
            report_absence(f"a network namespace ({why})")
        self.admin = Host(self, ADMIN)
        self.nodes = [Host(self, f"r{number}") for number in range(1, nodes + 1)]
        self._all = [self.admin, *self.nodes]

    def __enter__(self):
        try:
            self._connect()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        for host in self._all:
            host.power_off()

    def _connect(self):
        for host in self._all:
            host.wait_for_boot()
        # Fills the bytecode cache, which the nodes' user cannot write.
        self.admin.type(
            shlex.join(["env", "-C", str(ROOT), sys.executable, "-c", "import raftkv.node.node"])
        )
        self.admin.type("echo 1 > /proc/sys/net/ipv4/ip_forward")
        names = "127.0.0.1 localhost\n"
        for number, node in enumerate(self.nodes, start=1):
            address = node_address(number)
            router = f"{address.rpartition('.')[0]}.1"
            self.admin.ip(
                f"link add v{number} type veth peer name eth0 netns {node.pid}",
                f"addr add {router}/30 dev v{number}",
                f"link set v{number} up",
            )
            node.ip(
                f"addr add {address}/30 dev eth0", "link set eth0 up",
                f"route add default via {router}",
            )  # fmt: skip
            names += f"{address} {node.name}\n"
        for host in self._all:
            host.type(f"rm -f /etc/hosts; printf %s {shlex.quote(names)} > /etc/hosts")
            for other in self._all:
                host.file(f"/run/hosts/{other.name}").symlink_to(other.file(""))

    def wait_until(self, condition, what):
        wait_until(condition, what, WAIT_S, details=self.log_tails, pause_s=0.1)

    def log_tails(self):
        return "".join(
            f"\n{node.name}: {line}"
            for node in self.nodes
            for line in node.log().splitlines()[-_LOG_TAIL_LINES:]
        )
