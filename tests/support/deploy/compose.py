"""Plays cluster-configs/container/compose.yaml with sandboxes, without a container engine."""

from __future__ import annotations

import os
import shutil

import yaml

from tests.support.chaos.network import PacketLinks, node_address
from tests.support.deploy.image import CONTAINERFILE
from tests.support.deploy.sandbox import Sandbox, wait_until

COMPOSE_FILE = CONTAINERFILE.with_name("compose.yaml")


class Compose:
    """The project. `close` ends its containers.

    Attributes:
        sandboxes: By service; likewise `addresses`.
    """

    def __init__(self, directory, image, names):
        self._directory, self._image, self._names = directory, image, names
        self._project = yaml.safe_load(COMPOSE_FILE.read_text())
        self._containers = {}
        self.sandboxes, self.addresses = {}, {}

    def up(self, first_slot=1):
        """Like `docker compose up --wait`; the addresses begin with that of `first_slot`."""
        services = self._project["services"]
        awaited = {name for one in services.values() for name in one.get("depends_on", ())}
        for slot, (name, service) in enumerate(services.items(), first_slot):
            assert service["read_only"]
            image = self._image
            self.addresses[name] = node_address(slot)
            self._names.publish(self.addresses.items())
            sandbox = self.sandboxes[name] = Sandbox(
                image.root, PacketLinks.inside(slot), self._names,
                image.environment | service.get("environment", {}), image.user, image.group,
                mounts=image.mounts + [self._mount(*one.split(":")) for one in service["volumes"]],
            )  # fmt: skip
            default = [] if "entrypoint" in service else image.command
            command = service.get("entrypoint", image.entrypoint) + service.get("command", default)
            if name in awaited:
                sandbox.output(command)
            else:
                self._containers[name] = sandbox.start(command, self._directory / f"{name}.log")
        for name in self._containers:
            wait_until(lambda name=name: self.is_healthy(name), f"{name} is healthy")

    def is_healthy(self, name):
        assert self._containers[name].exit_code is None, f"{name} has exited"
        form, *command = self._project["services"][name]["healthcheck"]["test"]
        assert form == "CMD"
        return self.sandboxes[name].run(command).returncode == 0

    def stop(self, *names):
        for name in names:
            assert self._containers.pop(name).stop() == 0

    def close(self):
        for container in self._containers.values():
            container.kill()

    def _mount(self, name, target, option="rw"):
        assert name in self._project["volumes"]
        volume = self._directory / "volumes" / name
        if not volume.exists():
            original = self._image.root / target.lstrip("/")
            shutil.copytree(original, volume)
            os.chown(volume, original.stat().st_uid, original.stat().st_gid)
        return volume, target, option == "ro"
