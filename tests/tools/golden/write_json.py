"""Writes the golden log of JSON documents, and its results as text, into tests/golden/kv.

    python -m tests.tools.golden.write_json

Once cluster version 7 is released, these files must not change.
"""

import zlib

import msgspec

from tests.support.repo import GOLDEN_KV
from tests.tools.golden.write_command_logs import json_documents

if __name__ == "__main__":
    lines = []
    log = json_documents(lines.append).finish()
    (GOLDEN_KV / "log-7-json.bin").write_bytes(zlib.compress(msgspec.msgpack.encode(log), 9))
    (GOLDEN_KV / "json-results-7.txt").write_text("\n".join(lines) + "\n", "utf-8")
