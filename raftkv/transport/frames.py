"""Incremental decoder for the frames (`raftkv.encoding.framing`) of one peer link.

Invariants: each byte is copied a bounded number of times, however small the reads are; memory use
depends on the bytes received, never on the length that a header declares; a broken stream yields no
further frames.
"""

from __future__ import annotations

from typing import Final

from raftkv.encoding.framing import (
    HEADER_SIZE,
    MAGIC,
    FrameHeader,
    decode_frame_header,
    decode_whole_frame,
    verify_frame,
)

Frame = tuple[int, bytes]

# A socket read returns up to 256 KiB. Much smaller pieces are merged by copying.
_SMALL_PIECE_BYTES: Final = 16 * 1024


class FrameDecoder:
    """Splits the incoming bytes of one link into frames.

    Attributes:
        body_bytes_max: Current limit on the body size. A header that declares more breaks the
            stream before any of its body is buffered.
        broken: Why the stream cannot be read any further, or empty.
    """

    __slots__ = ("_body_bytes", "_head", "_header", "_parts", "_tail", "body_bytes_max", "broken")

    def __init__(self, body_bytes_max: int) -> None:
        self.body_bytes_max = body_bytes_max
        self.broken = ""
        self._head = b""
        self._header: FrameHeader | None = None
        # Body of the incomplete frame. Large pieces are kept as they arrived and joined once; small
        # ones are merged, so that they do not cost one object each.
        self._parts: list[bytes | bytearray | memoryview] = []
        self._tail = bytearray()
        self._body_bytes = 0

    @property
    def held_bytes(self) -> int:
        """Number of buffered bytes of an incomplete frame."""
        header_size = 0 if self._header is None else HEADER_SIZE
        return len(self._head) + header_size + self._body_bytes

    def feed(self, data: bytes) -> list[Frame]:
        """Decode the next bytes received on the connection.

        Returns:
            The frames that are now complete and have a valid checksum, in order, as (kind, body).
            Frames before a damaged one are still returned, so check `broken` afterwards.
        """
        frames: list[Frame] = []
        if self.broken:
            return frames
        position = 0
        if self._header is not None:
            position = self._continue_body(self._header, data, frames)
        elif self._head:
            data = self._head + data
            self._head = b""
        elif len(data) - HEADER_SIZE <= self.body_bytes_max and (frame := decode_whole_frame(data)):
            # What a read usually returns, unless the link is under load.
            return [frame]
        size = len(data)
        while size - position >= HEADER_SIZE:
            header = self._take_header(data, position)
            if header is None:
                return frames
            start = position + HEADER_SIZE
            position = start + header.length
            if position > size:
                self._header = header
                self._keep_body(memoryview(data)[start:])
                return frames
            if not self._complete(header, data[start:position], frames):
                return frames
        if position < size:
            self._keep_head(data[position:])
        return frames

    def feed_one(self, data: bytes) -> tuple[Frame | None, bytes]:
        """Like `feed`, but decode at most one frame.

        Used during the handshake, after which the size limit changes in the middle of a piece. Must
        not be called after a `feed` that left an incomplete frame.

        Returns:
            The frame and the bytes after it, which the caller must feed again. If the frame is
            incomplete, None, and the bytes are buffered.
        """
        if self.broken:
            return None, b""
        data = self._head + data
        if len(data) < HEADER_SIZE:
            self._keep_head(data)
            return None, b""
        header = self._take_header(data, 0)
        if header is None:
            return None, b""
        end = HEADER_SIZE + header.length
        if len(data) < end:
            self._head = data
            return None, b""
        self._head = b""
        frames: list[Frame] = []
        self._complete(header, data[HEADER_SIZE:end], frames)
        return (frames[0], data[end:]) if frames else (None, b"")

    def _continue_body(self, header: FrameHeader, data: bytes, frames: list[Frame]) -> int:
        """Add `data` to the incomplete body; return the number of bytes consumed."""
        missing = header.length - self._body_bytes
        if len(data) < missing:
            self._keep_body(data)
            return len(data)
        body = b"".join((*self._parts, self._tail, memoryview(data)[:missing]))
        self._forget_body()
        return missing if self._complete(header, body, frames) else len(data)

    def _keep_body(self, piece: bytes | memoryview) -> None:
        self._body_bytes += len(piece)
        if len(piece) < _SMALL_PIECE_BYTES:
            self._tail += piece
            return
        if self._tail:
            self._parts.append(self._tail)
            self._tail = bytearray()
        self._parts.append(piece)

    def _forget_body(self) -> None:
        self._header = None
        self._parts = []
        self._tail = bytearray()
        self._body_bytes = 0

    def _take_header(self, data: bytes, position: int) -> FrameHeader | None:
        """Return the header if it is valid and within the size limit; otherwise set `broken`."""
        header = decode_frame_header(data, position)
        if header is None:
            self._break("not a frame")
        elif header.length > self.body_bytes_max:
            self._break("oversized frame")
            return None
        return header

    def _keep_head(self, head: bytes) -> None:
        """Buffer a partial header, or set `broken` immediately if its magic is wrong."""
        if MAGIC.startswith(head[: len(MAGIC)]):
            self._head = head
        else:
            self._break("not a frame")

    def _complete(self, header: FrameHeader, body: bytes, frames: list[Frame]) -> bool:
        if verify_frame(header, body):
            frames.append((header.kind, body))
            return True
        self._break("frame checksum does not match")
        return False

    def _break(self, reason: str) -> None:
        self.broken = reason
        self._head = b""
        self._forget_body()
