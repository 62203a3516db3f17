"""The settings of the single node that `raftkv start` runs without a config file.

Invariants: the node listens only on loopback. Its id differs from those that `raftkv init` assigns,
so the identity file distinguishes its data directory from a cluster member's.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

from raftkv.config.loader import SETTINGS, LoadedConfig, parse_config
from raftkv.config.schema import ListenConfig, is_loopback, split_address
from raftkv.deploy.cluster_files import (
    ADMIN_PORT_STEP,
    BASE_PORT,
    HOST_CONFIG,
    LOCAL_HOST,
    PEER_PORT_STEP,
    render_node_config,
)
from raftkv.errors import ConfigError
from raftkv.types import Member, NodeId

NODE_ID = NodeId("single")
_DIRECTORY = "raftkv-data"
_MEMBERS_VARIABLE = "RAFTKV_MEMBERS"
_LISTEN_KEYS = tuple(key for key in SETTINGS if key.startswith("listen."))


def config_files_nearby(host_config: Path = Path(HOST_CONFIG)) -> list[Path]:
    """Return the config files that a user who omits `--config` probably meant."""
    try:
        is_installed = host_config.exists()
    except PermissionError:
        # Only the node's user may look into its directory.
        is_installed = True
    return [*sorted(Path().glob("node*.toml")), *([host_config] if is_installed else [])]


def describes_a_member(environment: Mapping[str, str], overrides: Sequence[str]) -> bool:
    """Whether flags or environment variables set the node id, data directory or members."""
    given = _given(environment, overrides)
    return _MEMBERS_VARIABLE in environment or any(
        key == "members" or key.startswith("node.") for key in given
    )


def single_node_config(environment: Mapping[str, str], overrides: Sequence[str]) -> LoadedConfig:
    """Return the config of a single node.

    The peer port, the admin port and the data directory follow from the client port, because the
    log records the node's addresses.

    Raises:
        ConfigError: A setting is invalid, or an address is not a loopback address.
    """
    given = _given(environment, overrides)
    client = given.get("listen.client") or f"{LOCAL_HOST}:{BASE_PORT}"
    for key in _LISTEN_KEYS:
        if given.get(key):
            _check_loopback(key, given[key])
    port = split_address(client)[1]
    peer = given.get("listen.peer") or f"{LOCAL_HOST}:{port + PEER_PORT_STEP}"
    data_dir = f"{_DIRECTORY}/{NODE_ID}-{port}"
    text = render_node_config(
        node_id=NODE_ID,
        data_dir=data_dir,
        listen=ListenConfig(
            client=client, peer=peer, admin=f"{LOCAL_HOST}:{port + ADMIN_PORT_STEP}"
        ),
        members=(Member(id=NODE_ID, client=client, peer=peer),),
        peer_secret_file=f"{data_dir}.secret",
        routing="proxy",
    )
    return parse_config(text, source="(none)", environment=environment, overrides=overrides)


def _given(environment: Mapping[str, str], overrides: Sequence[str]) -> dict[str, str]:
    """Return the unvalidated settings from environment variables and flags, by key."""
    given = {
        key: environment[setting.environment_name]
        for key, setting in SETTINGS.items()
        if setting.environment_name in environment
    }
    for override in overrides:
        key, _, value = override.partition("=")
        given[key.strip()] = value.strip()
    return given


def _check_loopback(key: str, address: str) -> None:
    try:
        split_address(address)
    except ValueError:
        raise ConfigError([f"{key}: must be host:port, got {address!r}"]) from None
    if not is_loopback(address):
        raise ConfigError([
            f"{key}: must be a loopback address without --config, got {address!r}; "
            "`raftkv init --hosts` writes a config with a password"
        ])  # fmt: skip
