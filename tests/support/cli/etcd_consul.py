"""Sample dumps in the export formats of etcd and Consul."""

from __future__ import annotations

import json
from base64 import b64encode
from typing import Any

from raftkv.migrate.etcd_consul import Maker

KEYS = {b"/a": b"1", b"\xff\x00\r\n": b"\xfe" * 300, "/ü/\u2028".encode(): b"", b"/z": b"{}]"}

HEADER = {"cluster_id": 14841639068965178418, "member_id": 1, "revision": 9, "raft_term": 2}


def text(data: bytes) -> str:
    return b64encode(data).decode()


def of_etcd(keys: dict[bytes, bytes], **rest: Any) -> dict[str, Any]:
    """Return an etcd response; like etcd, it omits empty fields."""
    found = [
        {"key": text(key), "create_revision": 2, "mod_revision": 2, "version": 1}
        | ({"value": text(value)} if value else {})
        for key, value in keys.items()
    ]
    return {"header": HEADER, "kvs": found, **rest, "count": len(found)}


def of_consul(keys: dict[bytes, bytes], flags: int = 0) -> list[dict[str, Any]]:
    return [
        {"key": key.decode(), "flags": flags, "value": text(value)} for key, value in keys.items()
    ]


TEXTS = {key: value for key, value in KEYS.items() if key != b"\xff\x00\r\n"}

DUMPS: dict[str, tuple[Maker, str, dict[bytes, bytes]]] = {
    "etcd": ("etcd", json.dumps(of_etcd(KEYS), separators=(",", ":")) + "\n", KEYS),
    "etcd, sorted": ("etcd", json.dumps(of_etcd(KEYS), sort_keys=True, indent=2), KEYS),
    "etcd, pages": ("etcd", 2 * (json.dumps(of_etcd(KEYS)) + "\n"), KEYS),
    "etcd, empty": ("etcd", json.dumps({"header": HEADER}), {}),
    "Consul": ("Consul", json.dumps(of_consul(TEXTS), indent="\t", ensure_ascii=False), TEXTS),
    "Consul, empty": ("Consul", "[]\n", {}),
}
