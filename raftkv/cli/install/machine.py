"""The steps of `raftkv install` that change this machine: its user, files and services.

Making a step changes nothing, so that `--dry-run` can print them all. Each can be repeated.
"""

from __future__ import annotations

import itertools
import os
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from raftkv.deploy.cluster_files import HOST_DATA, HOST_DIRECTORY
from raftkv.deploy.installation import SERVICE_MODE, Action, File, Installation
from raftkv.deploy.unit_files import check_path
from raftkv.errors import ConfigError, RaftKvError
from raftkv.system.file_writing import replace_file

USER: Final = "raftkv"
# `su` without a login leaves out the directories of useradd and runuser.
_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_LOG_LINES: Final = 15


class Step(NamedTuple):
    """One thing to do, and how to announce it.

    Attributes:
        starts: Units that `then_enable` enables once all steps have succeeded.
        undo: Called if this step or a later one fails; returns what to tell the operator, if any.
    """

    text: str
    run: Callable[[], object]
    starts: tuple[str, ...] = ()
    undo: Callable[[], str] = str


def has_systemd() -> bool:
    return os.path.isdir("/run/systemd/system")


def program() -> str:
    """Return the command by which the services run this installation of raftkv.

    Raises:
        ConfigError: They could not.
    """
    try:
        check_path("raftkv", str(Path(__file__).resolve().parents[2]))
        for path in (sys.executable, os.path.realpath(sys.executable)):
            check_path("Python", path)
    except ConfigError as error:
        advice = "install raftkv in /opt/raftkv, with a Python that is outside any home directory"
        raise ConfigError([f"{error.problems[0]}; {advice}"]) from None
    script = Path(sys.executable).with_name("raftkv")
    return str(script) if script.exists() else f"{sys.executable} -P -m raftkv"


def _execute(
    *words: str, variables: Mapping[str, str] | None = None
) -> subprocess.CompletedProcess[str]:
    # As for a service, the caller's variables must not configure raftkv or the object store.
    kept = {
        name: one for name, one in os.environ.items() if not name.startswith(("RAFTKV_", "AWS_"))
    }
    environment = kept | {"PATH": f"{os.environ.get('PATH') or _PATH}:{_PATH}", **(variables or {})}
    return subprocess.run(
        words, cwd="/", env=environment, text=True, errors="replace", check=False,
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
    )  # fmt: skip


def command(*words: str, unit: str = "", variables: Mapping[str, str] | None = None) -> Step:
    """Return a step that runs a program. If that fails, the error shows the log of `unit`."""

    def run() -> None:
        done = _execute(*words, variables=variables)
        if done.returncode:
            said = f"{done.stdout}{log_of(unit) if unit else ''}".rstrip()
            raise RaftKvError(f"this step failed with exit code {done.returncode}:\n{said}")

    return Step(shlex.join(words), run)


def explained(step: Step, cause: Callable[[], str]) -> Step:
    """Return a step whose error ends with what `cause` then finds, if anything."""

    def run() -> None:
        try:
            step.run()
        except RaftKvError as error:
            raise RaftKvError(f"{error}\n{cause()}".rstrip()) from error

    return step._replace(run=run)


def as_service(*arguments: str, variables: Mapping[str, str] | None = None) -> Step:
    """Return a step that runs raftkv as the user of the services."""
    words = ("runuser", "-u", USER, "--", *program().split(), *arguments)
    return explained(command(*words, variables=variables), _why_program_is_closed)


def _why_program_is_closed() -> str:
    packages = Path(__file__).resolve().parents[3]
    python = Path(os.path.realpath(sys.executable))
    for root, inner in ((sys.prefix, packages), (sys.base_prefix, python)):
        home = root if inner.is_relative_to(root) and root != "/usr" else str(inner)
        # A module that is not cached is compiled again.
        finding = ("find", home, "-name", "__pycache__", "-prune", "-o", "!", "-type", "l")
        unreadable = _execute("runuser", "-u", USER, "--", *finding, "!", "-readable", "-print")
        if closed := _why_closed(os.path.dirname(home)):
            return closed
        if unreadable.stdout:
            return (
                f"The user {USER} cannot read all of {home}, as after an installation under "
                f"umask 077. To allow it: chmod -R a+rX {shlex.quote(home)}"
            )
    return ""


def _may_enter(directory: str | Path) -> tuple[str, ...]:
    return ("runuser", "-u", USER, "--", "test", "-x", str(directory))


def _why_closed(directory: str) -> str:
    path = Path(os.path.realpath(directory))
    for one in (*reversed(path.parents), path):
        if one.exists() and _execute(*_may_enter(one)).returncode:
            remedy = shlex.join(("chmod", "a+x", str(one)))
            return f"The user {USER} cannot enter {one}. To allow it: {remedy}"
    return ""


def start(*units: str, keeps_running: bool = True) -> Iterator[Step]:
    """Start units. If the installation then fails, stop those that are new, unless they may run.

    A node or an archive that runs is of use, but one that keeps trying to start is not.
    """
    new = [one for one in units if not is_active(one) and not _is_enabled(one)]

    def undo() -> str:
        running = [one for one in new if keeps_running and is_active(one)]
        if stopping := [one for one in new if one not in running]:
            _execute("systemctl", "stop", *stopping)
        unlisted = [one for one in units if is_active(one) and not _is_enabled(one)]
        return (
            f"Running, but not started at the next boot: {', '.join(unlisted)}" if unlisted else ""
        )

    yield command("systemctl", "start", *units, unit=units[0])._replace(starts=units, undo=undo)


def then_enable(steps: Iterable[Step]) -> list[Step]:
    """Return the steps, and a last one that makes their units start at every boot."""
    listed = list(steps)
    return [*listed, command("systemctl", "enable", *(one for it in listed for one in it.starts))]


def _is_enabled(unit: str) -> bool:
    return has_systemd() and not _execute("systemctl", "is-enabled", unit).returncode


def while_stopped(unit: str, step: Step) -> Step:
    """Return a step that pauses a service for another step, and starts it again in any case."""

    def run() -> None:
        try:
            command("systemctl", "stop", unit).run()
            step.run()
        finally:
            _execute("systemctl", "start", unit)

    return step._replace(text=f"while {unit} is stopped: {step.text}", run=run)


def is_active(unit: str) -> bool:
    return has_systemd() and not _execute("systemctl", "is-active", unit).returncode


def property_of(unit: str, name: str) -> str:
    words = ("systemctl", "show", "--value", "--property", name, unit)
    return _execute(*words).stdout.strip()


def has_succeeded(unit: str, files: Iterable[Path]) -> bool:
    """Whether its last run is known to have succeeded, and began after these files last changed."""
    since_boot_us = int(property_of(unit, "ExecMainStartTimestampMonotonic") or 0)
    begun_s = datetime.now(UTC).timestamp() - time.monotonic() + since_boot_us / 1e6
    if any(path.exists() and path.stat().st_mtime >= begun_s for path in files):
        return False
    # `Result` alone says so after any reboot.
    wanted = {"Result": "success", "ExecMainCode": str(os.CLD_EXITED), "ExecMainStatus": "0"}
    return all(property_of(unit, name) == value for name, value in wanted.items())


def check_active(unit: str) -> None:
    """Raise `RaftKvError`, with its log, if a service does not run."""
    if not is_active(unit):
        raise RaftKvError(f"{unit} has stopped:\n{log_of(unit).rstrip()}")


def log_of(unit: str) -> str:
    _execute("journalctl", "--sync")
    return _execute("journalctl", "--unit", unit, f"--lines={_LOG_LINES}", "--output=cat").stdout


def service_directory(path: str) -> Iterator[Step]:
    """Create a directory for the services. One that has other files keeps its owner."""
    if not os.path.isdir(path) or set(os.listdir(path)) <= {"lost+found"}:
        yield command("install", "-d", "-m", "0700", "-o", USER, "-g", USER, path)
    parent = os.path.dirname(os.path.realpath(path))
    yield explained(command(*_may_enter(parent)), partial(_why_closed, parent))


def put_files(installation: Installation) -> Iterator[Step]:
    """Create the user, and write the files and units."""
    if _execute("id", USER).returncode:
        yield command(
            "useradd", "--system", "--user-group", "--home-dir", HOST_DATA,
            "--shell", "/usr/sbin/nologin", USER,
        )  # fmt: skip
    yield as_service("--version")
    yield command("install", "-d", "-m", "0750", "-o", "root", "-g", USER, HOST_DIRECTORY)
    for file in installation.files:
        group = USER if file.mode == SERVICE_MODE else "root"
        text = f"{file.action.value} {file.path} (root:{group}, {file.mode:04o})"
        if file.action is Action.REPLACE:
            text += f"; the old file becomes {_name_of_copy(file.path).name}"
        yield Step(text, partial(_put, file, group))
    yield command("systemctl", "daemon-reload")


def _name_of_copy(path: Path) -> Path:
    names = (path.with_name(f"{path.name}.~{number}~") for number in itertools.count(1))
    return next(name for name in names if not os.path.lexists(name))


def _put(file: File, group: str) -> None:
    if file.action is Action.REPLACE:
        replace_file(_name_of_copy(file.path), file.path.read_bytes())
    if file.action is not Action.KEEP:
        file.path.parent.mkdir(exist_ok=True)
        replace_file(file.path, file.data)
    # The target of a link may serve other programs.
    if file.action is not Action.KEEP or not file.path.is_symlink():
        shutil.chown(file.path, "root", group)
        file.path.chmod(file.mode)
