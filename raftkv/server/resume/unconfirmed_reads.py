"""Decides whether the reads of a gateway's batch are served without a round of the leader."""

from __future__ import annotations

from typing import Final

from raftkv.resp.gateway_frames import UNCONFIRMED, encode_frame
from raftkv.resp.term_messages import encode_report
from raftkv.server.ports import Reads
from raftkv.types.term_report import TermReport

_AS_BEFORE: Final = encode_frame(UNCONFIRMED)


class UnconfirmedReads:
    """The decision for the current batch of one link, which its first read makes for all.

    Attributes:
        frame: The UNCONFIRMED frame that must precede the link's next replies, if any.
    """

    def __init__(self, reads: Reads) -> None:
        self.frame = b""
        self._reads = reads
        self._is_open = self._is_covered = False
        self._named: TermReport | None = None  # by the previous frame

    def begin(self, *, is_allowed: bool) -> None:
        self._is_open, self._is_covered = is_allowed, False

    def covers_read(self, *, may_begin: bool) -> bool:
        """Whether the gateway will confirm a read of the batch that starts now."""
        if self._is_open:
            self._is_open = False
            if may_begin and (report := self._reads.unconfirmed_report()) is not None:
                is_new = report is not self._named
                self.frame = _frame_of(report) if is_new else _AS_BEFORE
                self._named, self._is_covered = report, True
        return self._is_covered

    def take_frame(self) -> bytes:
        frame, self.frame = self.frame, b""
        return frame


def _frame_of(report: TermReport) -> bytes:
    return encode_frame(UNCONFIRMED, 0, encode_report(report))
