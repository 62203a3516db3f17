"""What `raftkv member add --dir` and `member replace` do on the operator's machine."""

from __future__ import annotations

import shlex
from pathlib import Path

from raftkv import Client
from raftkv.cli.diagnosis import findings
from raftkv.cli.diagnosis.redundancy import why_not_replaceable
from raftkv.cli.diagnosis.survey import Survey, survey
from raftkv.cli.profile import read_profile
from raftkv.cli.target import Target
from raftkv.cli.waiting import wait_while
from raftkv.client.cluster_check import ASK_CLUSTER_ID, cluster_in
from raftkv.client.retry_policy import Request
from raftkv.config.loader import parse_config
from raftkv.config.pins import read_pin_file, write_pin
from raftkv.deploy.cluster_files import PROFILE_NAME
from raftkv.deploy.machine_directories import pinnable_files, write_for_member
from raftkv.errors import ConfigError, RaftKvError, RequestError


def cluster_id_of(cluster: Client[bytes]) -> str:
    """Return the cluster's id; empty if it has none yet."""
    leader = cluster.node(cluster.leader) if cluster.leader else cluster
    (reply,) = leader.converse([Request(ASK_CLUSTER_ID, reads=True, stateful=False)])
    if isinstance(reply, RequestError):
        raise reply
    return cluster_in(reply) or ""


def check_replaceable(target: Target, node: str) -> None:
    """Raise `RaftKvError` unless the member is stopped, and the others are a healthy majority."""
    surveys: list[Survey] = []

    def why_no_leader() -> str:
        surveys[:] = [survey(target, longest_s=target.deadline_s)]
        return "" if surveys[0].leader else findings.headline(surveys[0])[0]

    # The member may have led until a moment ago.
    wait_while(why_no_leader, target.deadline_s)
    if why := why_not_replaceable(surveys[0], node):
        raise RaftKvError(f"{node} cannot be replaced now: {why}. See `raftkv health`")


def write_directory(directory: Path, text: str, *, is_joining: bool) -> list[str]:
    """Write the directory of the node with this config; return the commands that install it.

    Raises:
        ConfigError: The operator's directory lacks a file, or is that of another cluster.
    """
    config = parse_config(text, source="the new config").config
    profile = read_profile(directory / PROFILE_NAME)
    if not (cluster_id := config.node.cluster_id):
        raise ConfigError(["--dir: the config needs a node.cluster_id"])
    if profile.cluster_id not in (None, cluster_id):
        raise ConfigError([f"{profile.path}: is pinned to another cluster than {cluster_id}"])
    home = write_for_member(directory, config, is_joining=is_joining)
    # The founders' old files could now found a second cluster.
    for other in pinnable_files(directory):
        if not read_pin_file(other).pin:
            write_pin(other, cluster_id)
    host = config.own_member.client.rpartition(":")[0]
    return [f"scp -r {shlex.quote(str(home))} {host}:", f"raftkv install {home.name}"]
