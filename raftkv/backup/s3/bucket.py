"""Requests to an object store. Only this module uses boto3, which is optional.

Invariants: every request goes through `Prefix._request`, which repeats it during an outage, and
takes no answer for a success that lacks the store's confirmation.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import itertools
import math
import random
import re
import time
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from raftkv.errors import RaftKvError

SCHEME: Final = "s3://"
CONNECT_S_MAX: Final = 5
SILENCE_S_MAX: Final = 20
# Made whatever the deadline is.
ATTEMPTS: Final = 3
# The pause between two attempts doubles from the first value to the second.
PAUSE_S_MIN: Final = 0.5
PAUSE_S_MAX: Final = 2.0
_PASSING_STATUSES: Final = (408, 409, 429, 500, 502, 503, 504, 509)
_PASSING_CODES: Final = re.compile(
    r"BadDigest|PriorRequestNotComplete|RequestLimitExceeded|RequestTimeout.*|SlowDown|.*Throttl.*"
)
# The status 200 is not enough: a store sends it before it completes an upload, and so may a proxy.
# An answer must have one of these fields.
_CONFIRMATIONS: Final = {
    "complete_multipart_upload": ("ETag",),
    "create_multipart_upload": ("UploadId",),
    "get_object": ("ETag",),
    "list_objects_v2": ("Name", "IsTruncated", "Contents"),
    "put_object": ("ETag",),
    "upload_part": ("ETag",),
}


class ObjectStoreError(RaftKvError):
    """A request failed. It is no `BackupError`, so that no reader takes it for a bad file."""


class OutageError(ObjectStoreError):
    """The same request may succeed later."""


class NoSuchObjectError(ObjectStoreError):
    """The bucket exists, but the object does not."""


class PreconditionError(ObjectStoreError):
    """The object is not as a conditional request expected."""


class UnsupportedError(ObjectStoreError):
    """The store does not implement a part of the request."""


class ColdObjectError(ObjectStoreError):
    """The object is in a storage class from which it cannot be read."""


class Listed(NamedTuple):
    """An object in a listing."""

    size: int
    etag: str


class Prefix:
    """The objects below a URL, by their relative names; the empty name is the URL itself.

    The constructor and every method raise `ObjectStoreError`.

    Attributes:
        deadline_s: How long a request is repeated, from its first failure on.
    """

    def __init__(self, url: str, deadline_s: float = 0) -> None:
        self.deadline_s = deadline_s
        self.url = url.rstrip("/")
        self._bucket, _, self._path = url.removeprefix(SCHEME).rstrip("/").partition("/")
        if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._-]*", self._bucket):
            # The URL is not shown, because it may contain a secret.
            raise ObjectStoreError(
                "the URL must have the form s3://BUCKET/PATH; credentials and endpoint come from "
                "variables such as AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL"
            )
        if self._path and not (
            url.isprintable() and {"", ".", ".."}.isdisjoint(self._path.split("/"))
        ):
            raise ObjectStoreError(f"{url!r} has a part that is empty, unprintable, '.' or '..'")
        self.names_object = bool(self._path) and not url.endswith("/")
        self.connect()

    def connect(self) -> None:
        """Read the library's settings and credentials."""
        try:
            import boto3
            from botocore.config import Config
        except ImportError:
            raise ObjectStoreError(f"{SCHEME} needs the extra s3: pip install boto3") from None
        config = Config(
            connect_timeout=CONNECT_S_MAX,
            read_timeout=SILENCE_S_MAX,
            retries={"mode": "standard", "total_max_attempts": 1},
            # Many stores refuse the library's checksums, whereas Content-MD5 is as old as S3.
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
        )
        with self._translating(""):
            self._client = boto3.Session().client("s3", config=config)

    def close(self) -> None:
        self._client.close()

    @property
    def endpoint(self) -> str:
        return str(self._client.meta.endpoint_url)

    def url_of(self, name: str) -> str:
        return f"{self.url}/{name}" if name else self.url

    def call(self, operation: str, name: str, **arguments: Any) -> Any:
        """Call a method of boto3's client for one object. A `Body` is bytes, sent or received."""
        if "Body" in arguments:
            # The library would send a bytearray in one piece, which a timeout then covers.
            arguments["Body"] = data = bytes(arguments["Body"])
            digest = hashlib.md5(data, usedforsecurity=False).digest()
            arguments["ContentMD5"] = base64.b64encode(digest).decode()
        key = "/".join(filter(None, (self._path, name)))
        return self._request(operation, name, Key=key, **arguments)

    def get(self, name: str, **arguments: str) -> tuple[bytes, str]:
        """Return the content and the ETag."""
        reply = self.call("get_object", name, **arguments)
        return reply["Body"], reply["ETag"]

    def put(self, name: str, data: bytes, **conditions: str) -> str:
        """Return the new ETag."""
        return str(self.call("put_object", name, Body=data, **conditions)["ETag"])

    def delete(self, name: str) -> None:
        with contextlib.suppress(NoSuchObjectError):
            self.call("delete_object", name)

    def own_object(self) -> Listed | None:
        """Return the object that the URL itself names, if any."""
        if not self._path:
            return None
        # Unlike HEAD, a listing tells why it fails.
        page = self._request("list_objects_v2", "", Prefix=self._path, MaxKeys=1)
        return dict(_objects_of(page)).get(self._path)

    def objects(self) -> Iterator[tuple[str, Listed]]:
        start = self._path and f"{self._path}/"
        position: dict[str, str] = {}
        while True:
            page = self._request("list_objects_v2", "", Prefix=start, **position)
            yield from ((key.removeprefix(start), one) for key, one in _objects_of(page))
            if not page.get("IsTruncated"):
                return
            token = page.get("NextContinuationToken")
            if not token or token in position.values():
                raise ObjectStoreError(f"{self.url}: the object store cannot continue a listing")
            position = {"ContinuationToken": token}

    def _request(self, operation: str, name: str, **arguments: Any) -> Any:
        end_s, pause_s, attempts = math.inf, PAUSE_S_MIN, itertools.count(1)
        while True:
            try:
                return self._attempt(operation, name, arguments)
            except OutageError:
                now_s = time.monotonic()
                end_s = min(end_s, now_s + self.deadline_s)
                if next(attempts) >= ATTEMPTS and now_s >= end_s:
                    raise
            time.sleep(random.uniform(pause_s / 2, pause_s))
            pause_s = min(2 * pause_s, PAUSE_S_MAX)

    def _attempt(self, operation: str, name: str, arguments: dict[str, Any]) -> Any:
        with self._translating(name):
            reply = getattr(self._client, operation)(Bucket=self._bucket, **arguments)
            if "Body" in reply:
                with contextlib.closing(reply["Body"]) as body:
                    reply["Body"] = body.read()
        fields = _CONFIRMATIONS.get(operation)
        if fields and all(reply.get(field) in (None, "") for field in fields):
            raise OutageError(f"{self.url_of(name)}: the object store's answer has no {fields[0]}")
        return reply

    @contextlib.contextmanager
    def _translating(self, name: str) -> Iterator[None]:
        from botocore import exceptions, parsers
        from urllib3.exceptions import HTTPError

        url = self.url_of(name)
        try:
            yield
        except exceptions.ClientError as error:
            raise _error_of(url, error.response) from error
        except exceptions.NoCredentialsError as error:
            raise ObjectStoreError(
                f"{url}: no credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or "
                "AWS_SHARED_CREDENTIALS_FILE"
            ) from error
        except (
            exceptions.ConnectionError,
            exceptions.HTTPClientError,
            exceptions.IncompleteReadError,
            exceptions.FlexibleChecksumError,
            parsers.ResponseParserError,
            HTTPError,
        ) as error:
            raise OutageError(f"{url}: {error}") from error
        except (exceptions.BotoCoreError, ValueError) as error:
            raise ObjectStoreError(f"{url}: {error}") from error


def unquoted(etag: str) -> str:
    return etag.removeprefix("W/").strip('"')


def _objects_of(page: Any) -> Iterator[tuple[str, Listed]]:
    listed = page.get("Contents", ())
    return ((one["Key"], Listed(one["Size"], one.get("ETag", ""))) for one in listed)


def _error_of(url: str, reply: Any) -> ObjectStoreError:
    status = reply.get("ResponseMetadata", {}).get("HTTPStatusCode")
    code, message = (reply.get("Error", {}).get(field) for field in ("Code", "Message"))
    text = f"{url}: the object store answered {code or status}"
    text += f": {message}" if message else ""
    if code in ("NoSuchKey", "InvalidRange"):
        return NoSuchObjectError(text)
    if status == 412:
        return PreconditionError(text)
    if code == "InvalidObjectState":
        return ColdObjectError(f"{text}; it is in cold storage, so have the store restore it first")
    if status == 501 or code in ("NotImplemented", "InvalidArgument"):
        return UnsupportedError(text)
    if status in _PASSING_STATUSES or _PASSING_CODES.fullmatch(code or ""):
        return OutageError(text)
    return ObjectStoreError(text)
