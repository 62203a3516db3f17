"""The entries of a cluster view, as `raftkv.admin.feed` builds them."""

from __future__ import annotations


def view(count, *, cut=(), roles=None, **changes):
    """Return the entries of n1 to n`count`, of which n1 leads.

    `cut` has links such as `"n1 n2"`, and the keyword `n2` has the changed fields of that node.
    """
    names = [f"n{number}" for number in range(1, count + 1)]
    members = [{"id": name, "role": (roles or {}).get(name, "voter")} for name in names]
    broken = [set(link.split()) for link in cut]
    return {
        name: {
            "id": name,
            "reach": "answers",
            "started_ms": 1000,
            "role": "leader" if name == "n1" else "follower",
            "leader": "n1",
            "term": 4,
            "commit_index": 100,
            "last_index": 100,
            "members": members,
            "peers": [
                {"id": other, "link": "timed out" if {name, other} in broken else "up"}
                for other in names
                if other != name
            ],
            **changes.get(name, {}),
        }
        for name in names
    }
