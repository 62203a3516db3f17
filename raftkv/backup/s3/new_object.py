"""Uploads a stream as one object, which appears only once it is complete."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from typing import Any, BinaryIO, Final, cast

from raftkv.backup.s3.bucket import ObjectStoreError, PreconditionError, Prefix

PART_BYTES: Final = 8 * 1024 * 1024
# S3 allows 10,000, and the size is an estimate.
_PARTS_MAX: Final = 9000
_CHECKSUM: Final = "ChecksumCRC32"


@contextlib.contextmanager
def new_object(target: Prefix, size: int, *, replace: bool) -> Iterator[BinaryIO]:
    """Yield a stream for about `size` bytes, which become the object if the block succeeds.

    Raises:
        FileExistsError: It exists at the end of the block, and `replace` is false.
        ObjectStoreError: The store has not confirmed it.
    """
    upload = _Upload(target, max(PART_BYTES, size // _PARTS_MAX))
    try:
        yield cast(BinaryIO, upload)
        upload.finish({} if replace else {"IfNoneMatch": "*"})
    except BaseException:
        upload.abort()
        raise


class _Upload:
    """Keeps one part in memory. An object that fits into it takes a single request."""

    def __init__(self, target: Prefix, part_bytes: int) -> None:
        self._target = target
        self._part_bytes = part_bytes
        self._buffer = bytearray()
        self._id = ""
        self._parts: list[dict[str, Any]] = []
        self._token = os.urandom(16).hex()
        self._metadata = {"raftkv-upload": self._token}

    def write(self, data: bytes) -> None:
        self._buffer += data
        while len(self._buffer) > self._part_bytes:
            self._send_part()

    def _send_part(self) -> None:
        call, number = self._target.call, len(self._parts) + 1
        checksum = {"ChecksumAlgorithm": "CRC32"} if self._target.sends_checksums else {}
        if not self._id:
            reply = call("create_multipart_upload", "", Metadata=self._metadata, **checksum)
            self._id = reply["UploadId"]
        data = bytes(memoryview(self._buffer)[: self._part_bytes])
        del self._buffer[: self._part_bytes]
        reply = call("upload_part", "", UploadId=self._id, PartNumber=number, Body=data, **checksum)
        receipt = {name: reply[name] for name in ("ETag", _CHECKSUM) if name in reply}
        self._parts.append({"PartNumber": number, **receipt})

    def finish(self, conditions: dict[str, str]) -> None:
        arguments: dict[str, Any]
        if self._id:
            self._send_part()
            operation = "complete_multipart_upload"
            arguments = {"UploadId": self._id, "MultipartUpload": {"Parts": self._parts}}
        else:
            operation, arguments = "put_object", {"Body": self._buffer, "Metadata": self._metadata}
        try:
            self._target.call(operation, "", **arguments, **conditions)
        except ObjectStoreError as error:
            # If only the reply was lost, the library's next attempt has met our own object.
            with contextlib.suppress(ObjectStoreError):
                if self._token in self._target.call("head_object", "")["Metadata"].values():
                    return
            if isinstance(error, PreconditionError):
                raise FileExistsError from error
            raise

    def abort(self) -> None:
        if self._id:
            with contextlib.suppress(ObjectStoreError):
                self._target.call("abort_multipart_upload", "", UploadId=self._id)
