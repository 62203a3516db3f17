"""Builds the files of the machine once, in the directory that `KUBERNETES_OF_TESTS` names."""

from __future__ import annotations

import fcntl
import hashlib
import os
import subprocess
import sys
import tomllib
from pathlib import Path

from tests.support.repo import ROOT

VARIABLE = "KUBERNETES_OF_TESTS"
SCRIPTS = Path(__file__).parent
# What the machine's root is outside it: a user who can change no setting of the real machine.
OWNER = 1_000_000


def directory() -> Path:
    return Path(os.environ[VARIABLE]).resolve()


def build() -> Path:
    """Return the machine's root directory. It is built again if its inputs have changed."""
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    requirements = [
        *settings["build-system"]["requires"],
        *settings["project"]["dependencies"],
        *settings["project"]["optional-dependencies"]["s3"],
        "redis",
    ]
    script, constraints = SCRIPTS / "build.sh", ROOT / "tests" / "constraints.txt"
    inputs = "\n".join([script.read_text(), constraints.read_text(), *requirements])
    digest = hashlib.sha256(inputs.encode()).hexdigest()
    directory().mkdir(parents=True, exist_ok=True)
    path = directory() / "digest"
    with path.open("a") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        if path.read_text() != digest:
            file.truncate(0)
            command = ["bash", script, str(OWNER), sys.executable, constraints, *requirements]
            subprocess.run(command, cwd=directory(), stdin=subprocess.DEVNULL, check=True)
            file.write(digest)
    return directory() / "root"
