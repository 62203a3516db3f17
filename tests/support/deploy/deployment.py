"""The steps of docs/howto/deploy.md on `Hosts`."""

import json

from tests.support.guides import blocks, command_count

*_, INIT, START, PIN, SEND_GATEWAY, INSTALL_GATEWAY, CHANGE_BUILD = blocks("", page="deploy.md")


class Operator:
    """Types blocks of the guides, and counts their commands."""

    def __init__(self, hosts):
        self.hosts = hosts
        self._count = 0

    def type(self, host, block, replacing=None, **options):
        self._count += command_count(block)
        return host.type(block, replacing, **options)

    def take_count(self):
        count, self._count = self._count, 0
        return count

    def on_founders(self, block, replacing=None):
        """Type a block on r1 to r3, each with its own name; return the last lines."""
        return [
            self.type(node, block, {"n1": f"n{number}"} | (replacing or {})).splitlines()[-1]
            for number, node in enumerate(self.hosts.nodes[:3], start=1)
        ]

    def deploy(self, replacing=None):
        self.type(self.hosts.admin, INIT, replacing)
        first, second, third = self.on_founders(START)
        assert "cannot reach n2, n3." in first
        assert "cannot reach n3." in second
        assert third.startswith("n3 is ready")
        self.type(self.hosts.admin, PIN)

    def add_gateway(self, host, options=""):
        self.type(self.hosts.admin, SEND_GATEWAY, {"web.example.net": host.name})
        assert "is ready" in self.type(host, f"{INSTALL_GATEWAY.strip()} {options}")

    def add_node(self, number, options=""):
        add, install = blocks("Add a node")
        self.type(self.hosts.admin, add, {"n4": f"n{number}", "r4": f"r{number}"})
        node = self.hosts.nodes[number - 1]
        self.type(node, install, {"n4": f"n{number} {options}"})


def voters(host):
    return sorted(
        one["id"] for one in json.loads(host.type("raftkv member list --json")) if one["voter"]
    )
