"""Linux machines on which tests type the deployment guides unchanged. Needs root.

A machine is a set of namespaces that runs systemd, and so has its own addresses, users, services
and journal. Its changes to files are in memory, and disappear with the test's process. It cannot
see the checkout; root's home has a wheel of it.

These differ from a real machine:

* The Python of the tests is mounted where the guide has micromamba install one.
* Its `-m venv` gives an environment that has pip and the dependencies already, because there is no
  package index. To save time, only the first machine runs pip, and the others get a copy.
* `scp` is `cp`, with HOST:PATH leading into the other machine's files.
"""

from __future__ import annotations

import atexit
import functools
import os
import pty
import re
import shlex
import shutil
import site
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.chaos.network import is_inside, node_address, why_impossible
from tests.support.cluster.fork_server import die_with_parent
from tests.support.guides import blocks
from tests.support.programs import report_absence, require_tool
from tests.support.repo import ROOT, tracked_files
from tests.support.waiting import wait_until

WAIT_S = 120
ADMIN = "admin"
GET_PYTHON, COMPILE, INSTALL = blocks("1. Install", page="deploy.md")
_LOG_TAIL_LINES = 15
_PREFIX = re.search(r"--prefix (\S+)", GET_PYTHON)[1]
_TYPED_PYTHON = f"{_PREFIX}/bin/python3"
_PYTHON = Path(_PREFIX, Path(sys.executable).resolve().relative_to(Path(sys.base_prefix).resolve()))
_FOR_ALL = {
    "LD_LIBRARY_PATH": f"{_PREFIX}/lib",
    "PYTHONPYCACHEPREFIX": "/opt/cache/bytecode",
    "AWS_EC2_METADATA_DISABLED": "true",
}
# A typed command is not retried, so a busy machine must not cause elections.
_FOR_SERVICES = _FOR_ALL | {"RAFTKV_TIMING_ELECTION_TIMEOUT_MS": "[2000,4000]"}
_FOR_ROOT = _FOR_ALL | {
    "PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME": "/root",
    "PIP_CONFIG_FILE": "/dev/null",
    "PIP_NO_INDEX": "1",
    "PIP_COMPILE": "0",
}
_STAND_INS = rf"""
{_TYPED_PYTHON}() {{
    command {_PYTHON} "$@" --without-pip
    echo /opt/cache/packages > "$(echo "$3"/lib/python3.*/site-packages)/packages.pth"
    printf '#!/bin/sh\nexec %s/bin/python -m pip "$@"\n' "$3" > "$3/bin/pip"
    chmod 755 "$3/bin/pip"
}}
scp() {{
    cp $(printf '%s\n' "$@" | sed -E 's|:$|:/root|; s|^([a-z0-9.]+):|/run/hosts/\1|')
}}
"""


@functools.cache
def shared_files(*, is_compiled):
    """Return the directory that all machines share: the wheel, its dependencies and bytecode."""
    cache = Path(tempfile.mkdtemp(prefix="raftkv-hosts-"))
    atexit.register(shutil.rmtree, cache)
    cache.chmod(0o755)
    (cache / "packages").mkdir()
    for path in Path(site.getsitepackages()[0]).iterdir():
        if "raftkv" not in path.name:
            (cache / "packages" / path.name).symlink_to(f"/opt/site/{path.name}")
    (_compile_wheel if is_compiled else _build_pure_wheel)(cache)
    return cache


def _build_pure_wheel(place):
    build = [sys.executable, "-m", "hatchling", "build", "--target", "wheel", "--directory", place]
    subprocess.run(build, cwd=ROOT, env=os.environ | {"RAFTKV_COMPILE": "0"}, check=True)


def _compile_wheel(place):
    """Type the guide's block on the test's own machine, which has a package index."""
    environment = dict(os.environ)
    environment.pop("PYTHONPATH", None)
    with tempfile.TemporaryDirectory() as copy:
        names = [path.relative_to(ROOT) for path in tracked_files()]
        subprocess.run(["cp", "--parents", *names, copy], cwd=ROOT, check=True)
        script = COMPILE.replace(_TYPED_PYTHON, shlex.quote(sys.executable))
        script += f"cp raftkv-*.whl {place}"
        subprocess.run(["bash", "-euc", script], cwd=copy, env=environment, check=True)


def own_cgroup():
    """Return this process' control group, or None if systemd could not be given one below it."""
    mount = re.search(r"^\S+ (\S+) cgroup2 rw", Path("/proc/mounts").read_text(), re.M)
    own = re.search(r"^0::(.*)", Path("/proc/self/cgroup").read_text(), re.M)
    return Path(mount[1] + own[1]) if mount and own else None


def remove_cgroup(cgroup):
    """Remove a control group and those below it, once their processes have ended."""
    events = cgroup / "cgroup.events"
    wait_until(lambda: "populated 0" in events.read_text(), "the last process", WAIT_S)
    for path, _, _ in os.walk(cgroup, topdown=False):
        os.rmdir(path)


class Host:
    """One machine, with a shell that remembers its exported variables."""

    def __init__(self, hosts, name):
        self._hosts = hosts
        self.name = f"{name}.example.net"
        self._process = None

    def power_on(self):
        """Start it with empty disks."""
        shared = [
            *(sys.base_prefix, _PREFIX, "ro"),
            *(site.getsitepackages()[0], "/opt/site", "ro"),
            *(self._hosts.shared, "/opt/cache", "rw"),
        ]
        self._cgroup = own_cgroup() / f"raftkv-{os.urandom(8).hex()}"
        self._cgroup.mkdir()
        variables = " ".join(f"{name}={value}" for name, value in _FOR_SERVICES.items())
        self._process = subprocess.Popen(
            ["sh", "-ec", 'echo $$ > "$0/cgroup.procs"; exec "$@"', self._cgroup,
             "unshare", *([] if self._hosts.shares_network else ["--net"]), "--mount",
             "--propagation", "private", "--pid", "--ipc", "--uts", "--cgroup", "--kill-child",
             "bash", "-c", Path(__file__).with_name("boot.sh").read_text(), "boot", *shared],
            cwd="/", env={"PATH": _FOR_ROOT["PATH"], "SERVICE_VARIABLES": variables}, text=True,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            preexec_fn=die_with_parent,
        )  # fmt: skip
        line = self._process.stdout.readline()
        assert line == "booted\n", line
        self.pid = self._process.pid
        is_up = "systemctl is-active multi-user.target"
        wait_until(lambda: not self.run(is_up).returncode, "systemd", WAIT_S, pause_s=0.05)
        checkout = shlex.quote(str(ROOT))
        self.type(f"test ! -e {checkout} || mount -t tmpfs none {checkout}; cp /opt/cache/*.whl .")

    def power_off(self):
        """End all of its processes at once. Its disks are lost."""
        if self._process is None:
            return
        self._process.kill()
        self._process.communicate(timeout=WAIT_S)
        self._process = None
        remove_cgroup(self._cgroup)

    @property
    def is_on(self):
        return self._process is not None

    def file(self, path):
        """Return the path by which the test reaches a file of this machine."""
        assert self.is_on
        return Path(f"/proc/{self.pid}/root{path}")

    def log(self, unit="raftkv"):
        return self.run(f"journalctl --quiet --output cat --unit '{unit}'").stdout

    @property
    def network(self):
        """The command prefix that runs a program of the test in this machine's network."""
        return ["nsenter", f"--net=/proc/{self.pid}/ns/net"]

    def ip(self, *commands):
        subprocess.run(
            [*self.network, "ip", "-batch", "-"], input="\n".join(commands) + "\n",
            env={"PATH": _FOR_ROOT["PATH"]}, text=True, check=True, timeout=WAIT_S,
        )  # fmt: skip

    def run(self, script, *, answer=""):
        """Run commands as root in its home, up to the first that fails.

        With an `answer`, their input is a terminal on which it is typed.
        """
        assert self.is_on
        spaces = f"/proc/{self.pid}/ns"
        script = (
            f"umask 022; cd; {_STAND_INS}\ntest ! -e /run/exported || . /run/exported\n"
            f"{script}\nexport -p > /run/exported"
        )
        keyboard, terminal = pty.openpty()
        try:
            os.write(keyboard, f"{answer}\n".encode())
            return subprocess.run(
                [*self.network, f"--mount={spaces}/mnt", f"--pid={spaces}/pid_for_children",
                 "bash", "-euc", script],
                env=_FOR_ROOT, stdin=terminal if answer else subprocess.DEVNULL,
                capture_output=True, text=True, timeout=WAIT_S, check=False,
            )  # fmt: skip
        finally:
            os.close(keyboard)
            os.close(terminal)

    def type(self, block, replacing=None, *, answer=""):
        """Run a block, with its example values replaced; return the output. All must succeed."""
        for example, value in (replacing or {}).items():
            assert example in block
            block = block.replace(example, value)
        done = self.run(block, answer=answer)
        assert done.returncode == 0, (
            f"on {self.name}:\n{block}\n{done.stdout}{done.stderr}{self._hosts.log_tails()}"
        )
        return done.stdout

    def install_package(self):
        """Do step 1 of the deployment guide."""
        if (self._hosts.shared / "installed.tar").exists():
            self.type("tar -xf /opt/cache/installed.tar -C /")
            return
        self.type(INSTALL)
        # Fills the bytecode cache, which the services cannot write.
        self.type("/opt/raftkv/bin/python -c 'import raftkv.node.node, raftkv.admin.server, boto3'")
        self.type("raftkv gateway --help; raftkv backup follow --help")
        self.type("tar -cf /opt/cache/installed.tar -C / opt/raftkv usr/local/bin/raftkv")


class Hosts:
    """The administrator's machine, r1, r2, ... and `others`, each with the package installed.

    Use it in a `with` block. With `shares_network`, a single machine uses the caller's private
    network (`network.enter`). With `is_compiled`, the wheel is compiled, which takes minutes.
    """

    def __init__(self, nodes, others=(), *, shares_network=False, is_compiled=False):
        assert not shares_network or (is_inside() and not nodes and not others)
        self.shares_network = shares_network
        if os.geteuid() != 0 or own_cgroup() is None:
            report_absence("root, which machines with their own users need,")
        for program in ("useradd", "runuser", "systemctl"):
            require_tool(program)
        if why := why_impossible():
            report_absence(f"a network namespace ({why})")
        self.shared = shared_files(is_compiled=is_compiled)
        self.admin = Host(self, ADMIN)
        self.nodes = [Host(self, f"r{number}") for number in range(1, nodes + 1)]
        self.others = [Host(self, name) for name in others]
        self._all = [self.admin, *self.nodes, *self.others]
        # The administrator's machine is also the router.
        self.admin_address = node_address(len(self._all))

    def __enter__(self):
        try:
            for host in self._all:
                self.renew(host)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        for host in self._all:
            host.power_off()

    def renew(self, host):
        """Put an empty machine in the place of this one."""
        host.power_off()
        host.power_on()
        if number := self._all.index(host):
            address = node_address(number)
            router = f"{address.rpartition('.')[0]}.1"
            self.admin.run(f"ip link delete v{number}")
            self.admin.ip(
                f"link add v{number} type veth peer name eth0 netns {host.pid}",
                f"addr add {router}/30 dev v{number}",
                f"link set v{number} up",
            )
            host.ip(
                f"addr add {address}/30 dev eth0", "link set eth0 up",
                f"route add default via {router}",
            )  # fmt: skip
        else:
            host.ip(f"addr add {self.admin_address}/32 dev lo")
        names = [f"{node_address(n)} {one.name}\n" for n, one in enumerate(self._all) if n]
        host.file("/etc/hosts").write_text("".join(["127.0.0.1 localhost\n", *names]))
        for other in filter(lambda one: one.is_on, self._all):
            for here, there in ((host, other), (other, host)):
                link = here.file(f"/run/hosts/{there.name}")
                link.unlink(missing_ok=True)
                link.symlink_to(f"/run/outer-proc/{there.pid}/root")
        host.install_package()

    def wait_until(self, condition, what):
        return wait_until(condition, what, WAIT_S, details=self.log_tails, pause_s=0.1)

    def log_tails(self):
        return "".join(
            f"\n{host.name}: {line}"
            for host in self._all
            if host.is_on
            for line in host.log("raftkv*").splitlines()[-_LOG_TAIL_LINES:]
        )
