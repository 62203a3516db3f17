"""The steps of docs/howto/deploy.md on `Hosts`."""

import json

from tests.support.guides import blocks

*_, INIT, START, PIN, SEND_GATEWAY, INSTALL_GATEWAY, CHANGE_BUILD = blocks("", page="deploy.md")


class Operator:
    """Types the steps of the guides that several tests need."""

    def __init__(self, hosts):
        self.hosts = hosts

    def on_founders(self, block, replacing=None):
        """Type a block on r1 to r3, each with its own name; return the last lines."""
        return [
            node.type(block, {"n1": f"n{number}"} | (replacing or {})).splitlines()[-1]
            for number, node in enumerate(self.hosts.nodes[:3], start=1)
        ]

    def deploy(self, replacing=None):
        self.hosts.admin.type(INIT, replacing)
        first, second, third = self.on_founders(START)
        assert "cannot reach n2, n3." in first
        assert "cannot reach n3." in second
        assert third.startswith("n3 is ready")
        self.hosts.admin.type(PIN)

    def add_gateway(self, host, options=""):
        self.hosts.admin.type(SEND_GATEWAY, {"web.example.net": host.name})
        assert "is ready" in host.type(f"{INSTALL_GATEWAY.strip()} {options}")

    def add_node(self, number, options=""):
        add, install = blocks("Add a node")
        self.hosts.admin.type(add, {"n4": f"n{number}", "r4": f"r{number}"})
        node = self.hosts.nodes[number - 1]
        node.type(install, {"n4": f"n{number} {options}"})


def voters(host):
    return sorted(
        one["id"] for one in json.loads(host.type("raftkv member list --json")) if one["voter"]
    )
