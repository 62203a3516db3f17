"""Uploads a stream as one object, which appears only once it is complete."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from typing import Any, BinaryIO, Final, cast

from raftkv.backup.s3.bucket import ObjectStoreError, PreconditionError, Prefix, UnsupportedError

PART_BYTES: Final = 8 * 1024 * 1024
# S3 allows 10,000, and the size is an estimate.
_PARTS_MAX: Final = 9000


@contextlib.contextmanager
def new_object(target: Prefix, size: int, *, replace: bool) -> Iterator[BinaryIO]:
    """Yield a stream for about `size` bytes, which become the object if the block succeeds.

    Raises:
        FileExistsError: It exists at the end of the block, and `replace` is false. A store that
            ignores conditions does not notice that.
        ObjectStoreError: The store has not confirmed it.
    """
    upload = _Upload(target, max(PART_BYTES, size // _PARTS_MAX))
    try:
        yield cast(BinaryIO, upload)
        upload.finish(replace=replace)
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
        if not self._id:
            self._id = call("create_multipart_upload", "", Metadata=self._metadata)["UploadId"]
        data = bytes(memoryview(self._buffer)[: self._part_bytes])
        del self._buffer[: self._part_bytes]
        reply = call("upload_part", "", UploadId=self._id, PartNumber=number, Body=data)
        self._parts.append({"PartNumber": number, "ETag": reply["ETag"]})

    def finish(self, *, replace: bool) -> None:
        if self._id:
            self._send_part()
        try:
            if replace:
                self._complete()
            else:
                self._complete_if_absent()
        except ObjectStoreError as error:
            # If only the reply was lost, the next attempt has met our own object.
            with contextlib.suppress(ObjectStoreError):
                if self._token in self._target.call("head_object", "")["Metadata"].values():
                    return
            if isinstance(error, PreconditionError):
                raise FileExistsError from error
            raise

    def _complete_if_absent(self) -> None:
        try:
            self._complete(IfNoneMatch="*")
        except UnsupportedError:
            if self._target.own_object():
                raise FileExistsError from None
            self._complete()

    def _complete(self, **conditions: str) -> None:
        arguments: dict[str, Any]
        if self._id:
            operation = "complete_multipart_upload"
            arguments = {"UploadId": self._id, "MultipartUpload": {"Parts": self._parts}}
        else:
            operation, arguments = "put_object", {"Body": self._buffer, "Metadata": self._metadata}
        self._target.call(operation, "", **arguments, **conditions)

    def abort(self) -> None:
        if self._id:
            # The deadline has passed, or somebody waits for the command to end.
            deadline_s, self._target.deadline_s = self._target.deadline_s, 0
            with contextlib.suppress(ObjectStoreError):
                self._target.call("abort_multipart_upload", "", UploadId=self._id)
            self._target.deadline_s = deadline_s
