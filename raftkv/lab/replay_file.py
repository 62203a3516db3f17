"""Save a lab run as one HTML file that replays it without a server.

The file contains the page's scripts and styles and all messages, compressed. It loads no external
resources, and its Content-Security-Policy enforces that.
"""

from __future__ import annotations

import base64
import json
import zlib
from importlib import resources
from typing import Final

# Maximum compressed size of a recording; enough for several hours.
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
<title>raftkv lab replay</title>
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
    """All messages of a run, compressed as they arrive.

    Attributes:
        is_open: Whether the recording has room for more messages.
    """

    def __init__(self, packed_bytes_max: int = PACKED_BYTES_MAX) -> None:
        self.is_open = True
        self._packed_bytes_max = packed_bytes_max
        self._packer = zlib.compressobj(wbits=_GZIP)
        self._packed = bytearray()

    def take(self, message: bytes) -> None:
        """Append a message, unless the recording is full."""
        if self.is_open:
            self._packed += self._packer.compress(message + b"\n")
            self.is_open = len(self._packed) < self._packed_bytes_max

    def packed(self) -> bytes:
        """Return the messages so far, one per line, as gzip. Recording can continue."""
        return bytes(self._packed) + self._packer.copy().flush()


def saved_run(packed: bytes) -> bytes:
    """Return the HTML file for a recording. Slow: call it on a worker thread."""
    bundle = resources.files("raftkv.admin").joinpath("bundle")

    def text(name: str) -> str:
        return bundle.joinpath(name).read_text(encoding="utf-8")

    page = base64.b64encode(text("page.js").encode()).decode()
    return _FILE.format(
        policy=_POLICY,
        style=text("page.css") + text("lab.css"),
        # Inline the module that lab.js imports, since there is no server to load it from.
        modules=json.dumps({"imports": {"./page.js": f"data:text/javascript;base64,{page}"}}),
        run=base64.b64encode(packed).decode(),
        # Equivalent in JavaScript, but does not close the HTML script element.
        lab=text("lab.js").replace("</script", "<\\/script"),
    ).encode()
