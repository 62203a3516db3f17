"""Incremental parser of client requests, with size limits.

A request is a list of byte strings, sent as an array of bulk strings or as an inline command (from
`nc` or telnet). The state machine in this file defines the behavior: it follows Redis' limits and
error texts, and rejects an excessive declared length before buffering anything.

hiredis is a fast path for input that consists only of complete, plain requests. In any doubtful
case (trailing bytes, large counts, nesting, other types) the state machine gets the input instead.
The fast path is more lenient in one respect: it accepts simple strings as arguments and sets as
arrays, which Redis rejects. The compiled build tries `scanner` before both.

After a protocol error the parser returns nothing more. `error` holds the message, and the caller
closes the connection after the requests returned before it.
"""

from __future__ import annotations

import re
from typing import Final

import hiredis

from raftkv.encoding.byte_buffer import ByteAssembler
from raftkv.resp.inline import UnbalancedQuotesError, split_inline
from raftkv.resp.scanner import scan_requests
from raftkv.types.build import IS_COMPILED

Request = list[bytes]

# Limit: Redis' PROTO_INLINE_MAX_SIZE; a longer unterminated line is rejected.
LINE_BYTES_MAX: Final = 64 * 1024

# Memory overhead per argument.
_ARGUMENT_BYTES: Final = 41
_ASTERISK: Final = 0x2A
_DOLLAR: Final = 0x24
# A sentinel appended to the input; the scan below keeps empty arrays out of the input itself. If
# the reader returns it, the input ended on a request boundary.
_END: Final = b"*0\r\n"
# The first bytes of every TLS handshake, and of no valid request.
_TLS_RECORD: Final = b"\x16\x03"
TLS_PROBLEM: Final = "this port does not accept TLS"
_INTEGER: Final = re.compile(rb"-?(?:0|[1-9][0-9]{0,18})\Z")
# A request with such an argument near its start is parsed faster by the state machine, which copies
# it once and does not search it.
_LONG_ARGUMENT: Final = re.compile(rb"\r\n\$[0-9]{6}")
_HEAD_BYTES: Final = 512
_join = b"".join


def _slow_path_pattern(arguments_max: int) -> re.Pattern[bytes]:
    """Return a regex for array headers that are unsafe for hiredis: huge, empty or non-bulk.

    hiredis allocates a list of the declared size immediately, and a count with as many digits as
    the limit might exceed it. Such counts are searched for everywhere, because hiredis does not
    check the two bytes after a bulk string. The other cases are left to the state machine and
    searched for only at the start of a line, because random binary values contain something similar
    every few kilobytes. A match inside a value is harmless: it only selects the slow path.
    """
    digits = len(str(arguments_max))
    return re.compile(
        rb"\*(?:[0-9]{%d}|(?<![^\n]\*)(?![1-9][0-9]{0,%d}\r\n\$)[0-9-])"
        % (digits, max(digits - 2, 0))
    )


def cut_position(data: bytes | bytearray, bytes_max: int) -> int:
    """Return where to cut input so that the first piece has at most `bytes_max` bytes.

    Any position is correct, but only a piece that ends with a request takes the fast path. This
    guesses where one ends, and may be misled by a value.
    """
    if len(data) <= bytes_max:
        return len(data)
    position = data.rfind(b"\r\n*", bytes_max // 2, bytes_max)
    return bytes_max if position < 0 else position + 2


class RequestParser:
    """Incremental parser of one connection's input.

    Attributes:
        error: Message of the protocol error that stopped the parser, if any.
        carried: A partial request is buffered, or there was an error.
    """

    __slots__ = (
        "_arguments",
        "_arguments_max",
        "_bytes_left",
        "_bytes_max",
        "_missing",
        "_needs_slow_path",
        "_reader",
        "_skip",
        "_tail",
        "_value",
        "carried",
        "error",
    )

    def __init__(self, *, request_bytes_max: int, request_arguments_max: int) -> None:
        """Create a parser with the given limits.

        Args:
            request_bytes_max: Limit on one bulk string, and on the total size of a request.
            request_arguments_max: Limit on the declared number of arguments.
        """
        self._bytes_max = request_bytes_max
        self._arguments_max = request_arguments_max
        self._needs_slow_path = _slow_path_pattern(request_arguments_max).search
        self._reader = hiredis.Reader()
        self.error: str | None = None
        # State of the partial request.
        self.carried = False
        self._arguments: Request = []
        self._missing = 0  # arguments still to come
        self._bytes_left = 0  # remaining size budget
        self._value: ByteAssembler | None = None  # a partly received bulk string
        self._skip = 0  # bytes of CRLF still to skip after a bulk string
        self._tail = b""  # an unterminated line

    @property
    def held_bytes(self) -> int:
        """Memory used by the partial request."""
        size = len(self._tail)
        if self._missing:
            size += self._bytes_max - self._bytes_left
            size -= 0 if self._value is None else self._value.missing
            size += _ARGUMENT_BYTES * len(self._arguments)
        return size

    def forget(self) -> None:
        """Free the partial request; ignore further input, which may begin inside a value."""
        self._arguments, self._value, self._tail = [], None, b""
        self._missing = 0
        # Never sent: the connection is already ending.
        self.error, self.carried = "input was discarded", True

    def take_partial(self) -> list[bytes]:
        """Like `forget`, but return input that gives another parser the same partial request."""
        parts: list[bytes] = []
        if self._missing:
            # An argument that awaits its CRLF is both listed and missing.
            parts.append(b"*%d\r\n" % (len(self._arguments) + self._missing - min(self._skip, 1)))
            for argument in self._arguments:
                parts += (b"$%d\r\n" % len(argument), argument, b"\r\n")
            if self._skip:
                parts[-1] = b"\r\n"[: 2 - self._skip]
            elif self._value is not None:
                received = self._value.finish()
                parts += (b"$%d\r\n" % (len(received) + self._value.missing), received)
        parts.append(self._tail)
        self.forget()
        return parts

    def parse(self, data: bytes) -> list[Request]:
        """Consume input and return the requests that it completes.

        Args:
            data: The bytes received; must not be empty.

        Returns:
            The requests in order; none once `error` is set.
        """
        if IS_COMPILED and not self.carried and len(data) <= self._bytes_max:
            if (whole := scan_requests(data, self._arguments_max)) is not None:
                return whole
        if (
            self.carried
            or data[0] != _ASTERISK
            or (len(data) > _HEAD_BYTES and _LONG_ARGUMENT.search(data, 0, _HEAD_BYTES))
            or self._needs_slow_path(data)
            or len(data) > self._bytes_max
        ):
            return self._parse_slowly(data)
        reader = self._reader
        reader.feed(data + _END)
        gets = reader.gets
        requests: list[Request] = []
        try:
            while type(request := gets()) is list and request:
                # Anything but byte strings raises TypeError here.
                _join(request)
                requests.append(request)
        except hiredis.ProtocolError, TypeError, MemoryError:
            self._reader = hiredis.Reader()
            return self._parse_slowly(data)
        if request == [] and not reader.has_data():
            return requests
        self._reader = hiredis.Reader()
        if request is False:
            return self._keep_whole(requests, data)
        return self._parse_slowly(data)

    def _keep_whole(self, requests: list[Request], data: bytes) -> list[Request]:
        """Return the requests that end within `data`, and parse the remainder on the slow path.

        hiredis was also fed the `_END` sentinel, which may have completed a bogus last request.
        """
        end = 0
        for count, request in enumerate(requests):
            next_end = end + len(b"*%d\r\n" % len(request))
            for argument in request:
                size = len(argument)
                next_end += size + len(b"$%d\r\n\r\n" % size)
            if next_end > len(data):
                del requests[count:]
                break
            end = next_end
        requests += self._parse_slowly(data[end:])
        return requests

    def _parse_slowly(self, data: bytes) -> list[Request]:
        requests: list[Request] = []
        if self._has_failed():
            return requests
        position = self._continue_value(data)
        if position < 0:
            return requests
        self._take_finished(requests)
        if self._tail:
            data, position, self._tail = self._tail + data[position:], 0, b""
        carried, self.carried = self.carried, False
        size = len(data)
        while position < size and not self._has_failed():
            if self._missing == 0:
                if carried and requests and data[position] == _ASTERISK:
                    # The partial request is complete; the rest may take the fast path.
                    requests += self.parse(data[position:])
                    return requests
                position = self._start_request(data, position, requests)
            else:
                position = self._read_argument(data, position)
            if position < 0:
                break
            self._take_finished(requests)
        # After an error, all input takes the slow path, which ignores it.
        self.carried = bool(self._missing or self._tail or self.error)
        return requests

    def _has_failed(self) -> bool:
        return self.error is not None

    def _take_finished(self, requests: list[Request]) -> None:
        if self._missing == 0 and self._arguments:
            requests.append(self._arguments)
            self._arguments = []

    def _continue_value(self, data: bytes) -> int:
        """Continue a partial bulk string; return its end position, or -1 if it is incomplete."""
        if self._value is not None:
            take = self._value.missing
            if len(data) < take:
                self._value.add(data)
                return -1
            self._value.add(data[:take])
            self._arguments.append(self._value.finish())
            self._value = None
            self._skip = 2
            position = take
        else:
            position = 0
        if self._skip:
            skipped = min(self._skip, len(data) - position)
            self._skip -= skipped
            position += skipped
            if self._skip:
                return -1
            self._missing -= 1
        return position

    def _start_request(self, data: bytes, position: int, requests: list[Request]) -> int:
        """Read an array header or an inline command; return the next position, or -1."""
        if data[position] != _ASTERISK:
            return self._read_inline(data, position, requests)
        count, position = self._read_length(data, position, "mbulk count")
        if position < 0:
            return position
        if count is None:
            return self._fail("invalid multibulk length")
        if count > self._arguments_max:
            return self._fail("invalid multibulk length (see limits.request_arguments_max)")
        if count > 0:  # Redis ignores empty and null arrays.
            self._missing = count
            self._bytes_left = self._bytes_max
        return position

    def _read_argument(self, data: bytes, position: int) -> int:
        if data[position] != _DOLLAR:
            return self._fail(f"expected '$', got '{chr(data[position])}'")
        length, position = self._read_length(data, position, "bulk count")
        if position < 0:
            return position
        if length is None or length < 0:
            return self._fail("invalid bulk length")
        if length > self._bytes_max:
            return self._fail("invalid bulk length (see limits.request_bytes_max)")
        self._bytes_left -= length
        if self._bytes_left < 0:
            return self._fail("request exceeds limits.request_bytes_max")
        end = position + length
        if end + 2 <= len(data):
            self._arguments.append(data[position:end])
            self._missing -= 1
            return end + 2
        if end <= len(data):
            self._arguments.append(data[position:end])
            self._skip = end + 2 - len(data)
            return -1
        self._value = ByteAssembler(length)
        self._value.add(data[position:])
        return -1

    def _read_length(self, data: bytes, position: int, what: str) -> tuple[int | None, int]:
        """Return a header line's number (None if invalid) and the position after the line."""
        end = data.find(b"\r", position, position + LINE_BYTES_MAX + 1)
        if end < 0:
            if len(data) - position > LINE_BYTES_MAX:
                return None, self._fail(f"too big {what} string")
            self._tail = data[position:]
            return None, -1
        if end + 1 == len(data):
            self._tail = data[position:]
            return None, -1
        digits = data[position + 1 : end]
        return (int(digits) if _INTEGER.match(digits) else None), end + 2

    def _read_inline(self, data: bytes, position: int, requests: list[Request]) -> int:
        if data.startswith(_TLS_RECORD, position):
            return self._fail(TLS_PROBLEM)
        end = data.find(b"\n", position, position + LINE_BYTES_MAX + 1)
        if end < 0:
            if len(data) - position > LINE_BYTES_MAX:
                return self._fail("too big inline request")
            self._tail = data[position:]
            return -1
        try:
            arguments = split_inline(data[position:end])
        except UnbalancedQuotesError:
            return self._fail("unbalanced quotes in request")
        if arguments:
            requests.append(arguments)
        return end + 1

    def _fail(self, problem: str) -> int:
        self.error = f"Protocol error: {problem}"
        self._arguments = []
        self._missing = 0
        return -1
