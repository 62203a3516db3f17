"""Writes the golden logs of JSON and of search, and the results of JSON, into tests/golden/kv.

    python -m tests.tools.golden.write_json

Cluster version 7 is released, so these files must not change.
"""

import zlib

import msgspec

from tests.support.repo import GOLDEN_KV
from tests.tools.golden.write_command_logs import json_documents, search_indexes

if __name__ == "__main__":
    lines = []
    for name, log in (("json", json_documents(lines.append)), ("search", search_indexes())):
        packed = zlib.compress(msgspec.msgpack.encode(log.finish()), 9)
        (GOLDEN_KV / f"log-7-{name}.bin").write_bytes(packed)
    (GOLDEN_KV / "json-results-7.txt").write_text("\n".join(lines) + "\n", "utf-8")
