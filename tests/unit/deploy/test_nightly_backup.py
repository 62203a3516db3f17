"""The order of the nightly steps, in each form that is shipped, with a stand-in for raftkv."""

import os
import re
import shlex
import subprocess
import textwrap

import pytest

from raftkv.deploy.unit_files import for_backups
from tests.support.deploy.systemd import values
from tests.support.repo import ROOT

# Like `create`, it counts a backup unless it is told not to.
STAND_IN = """#!/bin/sh
step=$(echo "$*" | sed -E 's/.*backup (create|verify|record|prune) .*/\\1/')
[ $step != "$FAILING" ] || exit 1
echo $step >> steps
case "$*" in *create*--no-record*) touch unverified ;; *create*) echo record >> steps ;; esac
"""


def commands_of(form):
    if form == "kubernetes":
        text = (ROOT / "cluster-configs" / "kubernetes" / "backup.yaml").read_text()
        return [["sh", "-ec", textwrap.dedent(re.search(r"(?s)- \|\n(.*?) +env:", text)[1])]]
    units = for_backups("raftkv", form)
    text = units["raftkv-backup.service"] + units["raftkv-backup.service.d/install.conf"]
    lines = re.findall(r"^ExecStart=(.*)", text.rpartition("ExecStart=\n")[2], re.M)
    return [shlex.split(line.replace("$$", "$").replace("%%", "%")) for line in lines]


@pytest.mark.parametrize("form", ["/srv/backups", "s3://bucket/backups", "kubernetes"])
@pytest.mark.parametrize(("failing", "steps"), [
    ("", "create verify record prune"),
    ("verify", "create"),
    ("record", "create verify prune"),
    ("prune", "create verify record"),
])  # fmt: skip
def test_only_a_checked_backup_counts_and_any_failure_shows(tmp_path, form, failing, steps):
    for name, script in (("raftkv", STAND_IN), ("sync", "#!/bin/sh\n")):
        (tmp_path / name).write_text(script)
        (tmp_path / name).chmod(0o700)
    variables = {"PATH": f"{tmp_path}:{os.defpath}", "FAILING": failing, "KEEP": "1"}
    has_failed = any(
        subprocess.run(command, cwd=tmp_path, env=variables, check=False).returncode
        for command in commands_of(form)
    )
    assert has_failed == bool(failing)
    assert (tmp_path / "steps").read_text().split() == steps.split()


@pytest.mark.parametrize("name", ["raftkv-archive", "raftkv-backup", "raftkv-verify"])
def test_each_service_waits_for_the_network_and_its_mount(name):
    unit = f"{name}.service"
    assert values(unit, "After") == values(unit, "Wants") == ["network-online.target"]
    # systemd derives `RequiresMountsFor` from it, and unlike that, a drop-in can replace it.
    assert values(unit, "WorkingDirectory") == ["/var/backups/raftkv"]
    drop_in = for_backups("raftkv", "/srv/backups")[f"{unit}.d/install.conf"]
    assert "\nWorkingDirectory=/srv/backups\n" in drop_in
