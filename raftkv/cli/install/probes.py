"""How `raftkv install` reaches the service that it has started, and the cluster."""

from __future__ import annotations

import contextlib
import json
import ssl
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path

from raftkv.cli.commands.cluster.member_machine import cluster_id_of
from raftkv.cli.diagnosis.advice import advice
from raftkv.cli.diagnosis.causes import Cause
from raftkv.cli.diagnosis.probe import ANSWER_S_MAX
from raftkv.cli.diagnosis.survey import survey
from raftkv.cli.profile import read_profile
from raftkv.cli.target import Access, Target
from raftkv.client.protocol import decode_text, parse_addresses, split_address
from raftkv.client.retry_policy import DEADLINE_S_DEFAULT
from raftkv.errors import RaftKvError
from raftkv.system.secret_files import password_of, read_option_file

_UNCHECKED_LOGIN = "as far as this node knows: it has no leader"


def target_of(path: str | Path) -> Target:
    """Return the cluster of a profile, whatever the environment says."""
    profile, password = read_profile(path), None
    if profile.password_file:
        file = read_option_file(f"{path}: password_file", profile.password_file)
        password = decode_text(password_of(file))
    return Target(
        addresses=parse_addresses(profile.nodes),
        json=False,
        deadline_s=DEADLINE_S_DEFAULT,
        access=Access(
            tls=profile.tls, cacert=profile.cacert, cert=profile.cert, key=profile.key,
            user=profile.user, password=password,
        ),
        source=profile.path,
        cluster_id=profile.cluster_id,
    )  # fmt: skip


def readiness(address: str, *, tls: bool) -> tuple[str, str]:
    """Ask `/readyz` of the node on this machine; return why it is not ready, and its role."""
    host, port = split_address(address)
    connection = HTTPConnection(host, port, ANSWER_S_MAX)
    if tls:
        # Nothing secret is sent, and the certificate need not name the address that is bound.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        connection = HTTPSConnection(host, port, timeout=ANSWER_S_MAX, context=context)
    try:
        with contextlib.closing(connection):
            connection.request("GET", "/readyz?allow_witness")
            document = json.load(connection.getresponse())
        reasons = document["reasons"] and document["reasons"] + document.get("warnings", [])
        return "; ".join(reasons), document.get("member_role", "")
    except (OSError, HTTPException, ValueError, KeyError) as error:
        return f"/readyz at {address} does not answer: {error}", ""


def log_in(target: Target) -> str:
    """Return the id of the cluster, once it has accepted the login."""
    try:
        with target.open() as cluster:
            cluster.members()
            cluster_id = cluster_id_of(cluster)
    except RaftKvError as error:
        problem, notes = str(error), advice(error, target)
        if _UNCHECKED_LOGIN in problem:
            problem = (
                "the cluster has no leader, which must check this login. If it is new, install all "
                "nodes first: its users are created after the first election"
            )
            notes = [note for note in notes if Cause.WRONG_PASSWORD.text not in note.text]
        causes = (f"{note.text}. {note.remedy}" for note in notes)
        raise RaftKvError("\n".join([problem, *causes])) from error
    if conflict := survey(target, longest_s=target.deadline_s).conflict:
        raise RaftKvError(conflict)
    if not cluster_id:
        raise RaftKvError("the cluster has no id yet; install all of its nodes first")
    return cluster_id
