"""Derives membership events from two consecutive configurations."""

from __future__ import annotations

from collections.abc import Iterator

from raftkv.types import Configuration


def member_events(before: Configuration, after: Configuration) -> Iterator[tuple[str, str]]:
    """Yield the event name and the member id of each change.

    Founding a cluster yields no events: its members are in the config file.
    """
    if not before.cluster_id:
        return
    for member in after.members:
        old = before.member(member.id)
        if old is None:
            yield "member_added", member.id
        elif old.voter != member.voter:
            yield ("member_promoted" if member.voter else "member_demoted"), member.id
        elif (old.client, old.peer) != (member.client, member.peer):
            yield "member_moved", member.id
        elif old.disk_id and old.disk_id != member.disk_id:
            yield "member_disk_replaced", member.id
    for member in before.members:
        if after.member(member.id) is None:
            yield "member_removed", member.id
