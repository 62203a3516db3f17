"""Records which log entry is being applied, in a file that survives a crash of the process.

The file is mapped, so marking an entry costs no system call. Where it cannot be, or once it was
truncated, a thread writes it every second. It is only advice for the operator and the supervisor:
it is never synced, and no entry is ever skipped because of it.
"""

from __future__ import annotations

import contextlib
import os
import re
import struct
from pathlib import Path
from typing import Final

from raftkv.system.mapped_page import MappedPage
from raftkv.types import EntryId

MARKER_NAME: Final = "applying"
_ENTRY: Final = struct.Struct("=QQ")
# These overwrite a block in place. On others, writing to a mapping of a full disk would fail.
_MAPPED_ON: Final = "ext[234]|xfs|tmpfs|overlay"


class ApplyMarker:
    """The marker of this process.

    Attributes:
        entry: The index and term; the applier assigns them. The index is 0 between entries.
        cpu_ms: Processor time spent inside entries, as sampled by a timer.
    """

    def __init__(self) -> None:
        self.entry = memoryview(bytearray(_ENTRY.size)).cast("Q")
        self.cpu_ms = 0
        self._found = b""
        self._path = ""
        self._unmapped: bytes | None = None
        self._page: MappedPage | None = None

    def open(self, path: str) -> EntryId:
        """Keep the marker in a file, if possible; return what the previous process left there."""
        index = term = 0
        self._unmap()
        self._path = path
        with contextlib.suppress(OSError, ValueError), contextlib.ExitStack() as stack:
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
            stack.callback(os.close, descriptor)
            if len(content := os.pread(descriptor, _ENTRY.size + 1, 0)) == _ENTRY.size:
                index, term = _ENTRY.unpack(content)
                self._found = content
            self._unmapped = bytes(_ENTRY.size)
            os.pwrite(descriptor, self._unmapped, 0)
            os.ftruncate(descriptor, _ENTRY.size)
            if _may_map(os.fstat(descriptor).st_dev):
                self._page = MappedPage(descriptor, _ENTRY.size, on_detached=self._note_detached)
                self.entry, self._unmapped = memoryview(self._page.memory).cast("Q"), None
        return index, term

    def _note_detached(self) -> None:
        self._unmapped = b""

    def _unmap(self) -> None:
        self.entry, self._unmapped = memoryview(bytearray(_ENTRY.size)).cast("Q"), None
        if self._page is not None:
            self._page.close()
            self._page = None

    def forget_previous(self) -> None:
        """Stop naming the previous process's entry, because this one has started."""
        self._found = bytes(len(self._found))

    def save(self) -> None:
        """Write the marker if its file is not mapped; any thread may call this."""
        if self._unmapped not in (None, content := bytes(self.entry)):
            with contextlib.suppress(OSError), open(self._path, "r+b", buffering=0) as file:
                file.write(content)
                self._unmapped = content

    def close(self) -> None:
        """Leave the directory as it was found: this process can report why it ends."""
        self._unmap()
        with contextlib.suppress(OSError):
            if self._found:
                Path(self._path).write_bytes(self._found)
            else:
                os.unlink(self._path)
        self._path, self._found = "", b""


def _may_map(device: int) -> bool:
    mounts = Path("/proc/self/mountinfo").read_text("utf-8", "replace")
    line = rf"^\d+ \d+ {os.major(device)}:{os.minor(device)} .* - ({_MAPPED_ON}) "
    return re.search(line, mounts, re.MULTILINE) is not None


APPLYING: Final = ApplyMarker()
