"""A run of the lab as one HTML file, which replays it without a server.

Owns the recording and the form of the file: the scripts of the page, its style, and every
message that it was sent, packed. The file loads nothing from anywhere, and its own policy
forbids it to. Users: lab.picture records, lab.site hands the file out.

Tests: tests/unit/lab/test_replay_file.py, tests/integration/page/test_lab_page.py.
"""

from __future__ import annotations

import base64
import json
import zlib
from importlib import resources
from typing import Final

# Limit: packed bytes of a recording; several hours.
PACKED_BYTES_MAX: Final = 32_000_000
_GZIP: Final = 16 + zlib.MAX_WBITS

_POLICY: Final = (
    "default-src 'none'; script-src 'unsafe-inline' data:; style-src 'unsafe-inline'; img-src data:"
)
_FILE: Final = """\
<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<meta http-equiv="Content-Security-Policy" content="{policy}">
<title>A run of raftkv lab</title>
<style>{style}</style>
<script type="importmap">{modules}</script>
</head>
<body>
<div id="lab"></div>
<noscript>This file needs JavaScript to show the run.</noscript>
<script type="text/plain" id="run">{run}</script>
<script type="module">{lab}</script>
</body>
</html>
"""


class Recording:
    """Every message of a run, packed as it comes.

    Attributes:
        is_open: Whether there is room for more.
    """

    def __init__(self, packed_bytes_max: int = PACKED_BYTES_MAX) -> None:
        self.is_open = True
        self._packed_bytes_max = packed_bytes_max
        self._packer = zlib.compressobj(wbits=_GZIP)
        self._packed = bytearray()

    def take(self, message: bytes) -> None:
        """Keep one message, as long as there is room."""
        if self.is_open:
            self._packed += self._packer.compress(message + b"\n")
            self.is_open = len(self._packed) < self._packed_bytes_max

    def packed(self) -> bytes:
        """Return all messages, one a line, as gzip; more may follow."""
        return bytes(self._packed) + self._packer.copy().flush()


def saved_run(packed: bytes) -> bytes:
    """Return the file that replays a recording. Takes a moment: call it on a thread."""
    bundle = resources.files("raftkv.observe").joinpath("bundle")

    def text(name: str) -> str:
        return bundle.joinpath(name).read_text(encoding="utf-8")

    page = base64.b64encode(text("page.js").encode()).decode()
    return _FILE.format(
        policy=_POLICY,
        style=text("page.css") + text("lab.css"),
        # What the script of the lab imports, without a server to ask for it.
        modules=json.dumps({"imports": {"./page.js": f"data:text/javascript;base64,{page}"}}),
        run=base64.b64encode(packed).decode(),
        # The same string for JavaScript, and no end of the script for HTML.
        lab=text("lab.js").replace("</script", "<\\/script"),
    ).encode()
