"""Boots the machine, runs commands on it, and removes it."""

from __future__ import annotations

import contextlib
import io
import os
import shutil
import subprocess
import tarfile
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tests.support.deploy.hosts import own_cgroup, remove_cgroup
from tests.support.deploy.real_kubernetes import cache
from tests.support.object_store import object_store
from tests.support.programs import MISSING_SERVERS
from tests.support.repo import ROOT
from tests.support.waiting import wait_until

WAIT_S = 300
ADDRESS = "10.13.0.1"
S3_HOST = "s3.example.net"
_CHECKOUT = "/usr/local/src"
_PATH = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}
_DIE_WITH_PARENT = ("setpriv", "--pdeathsig=KILL")
# Run by the real root, in the directory of one boot. The mounts are private, and keep all changes
# out of the cache. The container engines cannot store their overlays on another overlay.
_PREPARE = """
echo $$ >"$1/cgroup.procs"
mkdir upper scratch root
chown --reference="$2" upper
cp -a "$2/var" var
mount -t overlay -o "lowerdir=$2,upperdir=upper,workdir=scratch" none root
mount --bind var root/var
mount --rbind root /mnt
shift 2
exec "$@"
"""


def why_impossible() -> str:
    """Return why Kubernetes cannot run here, as the reason for a skip, or an empty string."""
    for variable in (cache.VARIABLE, "SEAWEEDFS_OF_TESTS"):
        if not os.environ.get(variable):
            return MISSING_SERVERS[variable]
    for tool in ("git", "micromamba", "mmdebstrap", "nsenter", "setpriv", "unshare"):
        if shutil.which(tool) is None:
            return f"{tool} is not installed"
    if os.geteuid() != 0 or own_cgroup() is None:
        return "Kubernetes needs root and a writable cgroup2"
    probe = ["unshare", "--user", "--net", "true"]
    return subprocess.run(probe, capture_output=True, text=True, check=False).stderr.strip()


class Machine:
    """A running machine, given the id that its process 1 has outside."""

    def __init__(self, pid: int) -> None:
        self.pid = pid

    def command(self, script: str, timeout: float = WAIT_S) -> list[str]:
        """Return the command line with which `run` runs a script."""
        return [
            "env", "-i", f"PATH={_PATH['PATH']}", "nsenter", "--all", f"--target={self.pid}",
            "systemd-run", "--quiet", "--pipe", "--wait", "--collect", "--expand-environment=no",
            "--description=script", "--uid=root", f"--working-directory={_CHECKOUT}",
            "--property=IgnoreSIGPIPE=no", "--property=TimeoutStopSec=2",
            "timeout", "--verbose", "--kill-after=5", str(timeout), "bash", "-ec", script,
        ]  # fmt: skip

    def run(
        self, script: str, *, timeout: float = WAIT_S, check: bool = True, stdin: str | bytes = b""
    ) -> str:
        """Run a script in a new `bash -e`, and return its output and errors together.

        Its background processes end with it. After `timeout` seconds, it fails with code 124.
        It cannot open its streams by name: write `>&2`, not `>/dev/stderr`.
        """
        done = subprocess.run(
            self.command(script, timeout), stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            input=stdin.encode() if isinstance(stdin, str) else stdin, timeout=timeout + 60,
            check=False,
        )  # fmt: skip
        output = done.stdout.decode(errors="replace")
        assert not (check and done.returncode), f"{script}\nexit code {done.returncode}:\n{output}"
        return output

    def refresh(self, tree: Path = ROOT) -> None:
        """Copy a working tree again, and give its package to the shell and to new containers."""
        _copy_tree(self, tree)
        self.run(_script("refresh.sh"))


@contextlib.contextmanager
def real_kubernetes() -> Iterator[Machine]:
    """Run an empty Kubernetes, with images built from this working tree."""
    root = cache.build()
    with (
        tempfile.TemporaryDirectory(prefix="boot-", dir=cache.directory()) as directory,
        _booted(root, Path(directory)) as machine,
    ):
        _export(machine, ADDRESS=ADDRESS, S3_HOST=S3_HOST, AWS_EC2_METADATA_DISABLED="true")
        _copy_tree(machine, ROOT)
        for name in ("engines.sh", "images.sh", "kubernetes.sh", "add_ons.sh"):
            machine.run(_script(name), timeout=2 * WAIT_S)
        inside = [*_DIE_WITH_PARENT, "nsenter", "--net", f"--target={machine.pid}"]
        with object_store(Path(directory, "s3"), host=ADDRESS, inside=inside) as store:
            named = store._replace(address=store.address.replace(ADDRESS, S3_HOST))
            _export(machine, **named.environment)
            yield machine


def _script(name: str) -> str:
    return (cache.SCRIPTS / name).read_text()


def _export(machine: Machine, **variables: str) -> None:
    pairs = "\0".join(f"{name}={value}" for name, value in variables.items())
    machine.run("xargs -0 systemctl set-environment", stdin=pairs)


def _copy_tree(machine: Machine, tree: Path) -> None:
    """Copy what git does not ignore. Files that scripts have added at the top level stay."""
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as archive:
        for name in subprocess.check_output(listing, cwd=tree, text=True).split("\0"):
            if os.path.lexists(tree / name) and name:
                archive.add(tree / name, name)
    unpack = 'new=$(mktemp -d); tar -xo -C "$new"; rsync -a --delete "$new"/* .; rm -r "$new"'
    machine.run(unpack, stdin=data.getvalue())


@contextlib.contextmanager
def _user_namespace() -> Iterator[str]:
    """Yield the path of a new user namespace whose root is `cache.OWNER`."""
    command = ["unshare", "--user", "sh", "-c", "echo; read line"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        holder.stdout.readline()
        for name in ("uid_map", "gid_map"):
            Path(f"/proc/{holder.pid}/{name}").write_text(f"0 {cache.OWNER} 65536")
        yield f"/proc/{holder.pid}/ns/user"


@contextlib.contextmanager
def _booted(root: Path, directory: Path) -> Iterator[Machine]:
    with contextlib.ExitStack() as stack:
        cgroup = own_cgroup() / f"raftkv-{directory.name}"
        cgroup.mkdir()
        stack.callback(remove_cgroup, cgroup)
        for name in (".", "cgroup.procs", "cgroup.subtree_control", "cgroup.threads"):
            os.chown(cgroup / name, cache.OWNER, cache.OWNER)
        command = [
            "unshare", "--mount", "sh", "-ec", _PREPARE, "prepare", cgroup, root,
            "nsenter", f"--user={stack.enter_context(_user_namespace())}", *_DIE_WITH_PARENT,
            "unshare", "--mount", "--pid", "--net", "--ipc", "--uts", "--cgroup", "--kill-child",
            "bash", "-ec", _script("boot.sh"),
        ]  # fmt: skip
        process = subprocess.Popen(
            command, cwd=directory, env=_PATH, text=True, start_new_session=True,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        )  # fmt: skip
        stack.enter_context(process)
        stack.callback(process.kill)
        line = process.stdout.readline()
        assert line == "booted\n", line
        machine = Machine(int(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text()))
        wait_until(
            lambda: machine.run("echo up", check=False) == "up\n", "systemd", 60,
            details=lambda: machine.run("true", check=False), pause_s=0.3,
        )  # fmt: skip
        yield machine
