"""Derives the config of a joining node from that of a running member, the template.

The new node gets the template's settings. Its ports keep the template's distances from the client
port, and it binds a wildcard address only where the template does.

Invariants: paths are absolute, so the node starts from any directory; two nodes on one host never
get the same data directory or certificate. No file is read, so no secret can leak.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from dataclasses import replace

from raftkv.config.schema import Config, ListenConfig, is_loopback, is_wildcard, split_address
from raftkv.types import Member, NodeId


def joining_config(template: Config, members: Sequence[Member], node: NodeId) -> Config:
    """Return the config for `node`, which has yet to be validated.

    Args:
        template: The config of the node that runs this function.
        members: All members, including the template's node and `node`.
        node: The joining member.
    """
    by_id = {member.id: member for member in members}
    old, new = by_id[template.node.id], by_id[node]
    step = _port(new.client) - _port(old.client)
    is_crowded = shares_host(new, members)

    def own(path: str) -> str:
        return _own_path(_absolute(path), old.id, new.id, must_differ=is_crowded)

    def beside(address: str) -> str:
        return address and _bound(address, new.client, _port(address) + step)

    listen, security, tls = template.listen, template.security, template.tls
    if listen.client:
        client, client_tls = _bound(listen.client, new.client), beside(listen.client_tls)
    elif tls.client_address:
        client, client_tls = "", beside(listen.client_tls)
    else:
        client, client_tls = "", _bound(listen.client_tls, new.client)
    admin_port = _port(listen.admin) + step
    return replace(
        template,
        # `raftkv member` adds the pin, also if the leader's config has none.
        node=replace(template.node, id=node, data_dir=own(template.node.data_dir), cluster_id=""),
        listen=ListenConfig(
            client=client,
            client_tls=client_tls,
            peer=_bound(listen.peer, new.peer),
            admin=_with_port(listen.admin, admin_port)
            if is_loopback(listen.admin)
            else _bound(listen.admin, new.client, admin_port),
        ),
        members=tuple(sorted(members, key=lambda member: member.id)),
        security=replace(
            security,
            peer_secret_file=_absolute(security.peer_secret_file),
            password_file=_absolute(security.password_file),
            users_file="",
            data_key_file=_absolute(security.data_key_file),
        ),
        tls=replace(
            tls,
            cert_file=own(tls.cert_file),
            key_file=own(tls.key_file),
            ca_file=_absolute(tls.ca_file),
            client_address=tls.client_address
            and _with_port(new.client, _port(tls.client_address) + step),
        ),
    )


def shares_host(member: Member, members: Sequence[Member]) -> bool:
    """Whether another member runs on the same machine, judging by the peer addresses."""
    return any(_host(other) == _host(member) for other in members if other.id != member.id)


def files_to_provide(config: Config) -> list[str]:
    """Return one instruction per file that must exist before the node starts."""
    security, tls, node = config.security, config.tls, config.node.id
    steps = []
    if not shares_host(config.own_member, config.members):
        shared = (security.peer_secret_file, security.password_file, security.data_key_file)
        steps += [f"copy {path} from another member, with mode 0600" for path in shared if path]
        if tls.ca_file:
            steps.append(f"copy {tls.ca_file} from another member")
    if tls.cert_file:
        host = split_address(tls.client_address or config.own_member.client)[0]
        steps.append(
            f"put a certificate for {node} at {tls.cert_file} and its key at {tls.key_file} "
            f"(`raftkv certs --member {node}={host}` issues one)"
        )
    return steps


def _host(member: Member) -> str:
    return "localhost" if is_loopback(member.peer) else split_address(member.peer)[0]


def _port(address: str) -> int:
    return split_address(address)[1]


def _with_port(address: str, port: int) -> str:
    return f"{address.rpartition(':')[0]}:{port}"


def _bound(like: str, advertised: str, port: int | None = None) -> str:
    """Return the address to bind: the advertised host, or a wildcard if `like` is one."""
    port = _port(advertised) if port is None else port
    if is_wildcard(like) and not is_loopback(advertised):
        return _with_port("[::]:" if advertised.startswith("[") else like, port)
    return _with_port(advertised, port)


def _absolute(path: str) -> str:
    return path and os.path.abspath(path)


def _own_path(path: str, old: str, new: str, *, must_differ: bool) -> str:
    """Return the counterpart for node `new` of a path that belongs to node `old`."""
    if not path:
        return ""
    names = [(old, new)]
    if re.fullmatch(r"n\d+", old):
        # `raftkv init` and `raftkv certs` call the files of n1 `node1`.
        names.append((f"node{old[1:]}", f"node{new[1:]}" if re.fullmatch(r"n\d+", new) else new))
    for before, after in names:
        found = [*re.finditer(rf"(?<![A-Za-z0-9]){re.escape(before)}(?![A-Za-z0-9])", path)]
        if found:
            return path[: found[-1].start()] + after + path[found[-1].end() :]
    stem, extension = os.path.splitext(path)
    return f"{stem}-{new}{extension}" if must_differ else path
