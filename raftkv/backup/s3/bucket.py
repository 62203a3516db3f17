"""Requests to an object store. Only this module uses boto3, which is optional."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from raftkv.errors import RaftKvError

SCHEME: Final = "s3://"
CONNECT_S_MAX: Final = 5
SILENCE_S_MAX: Final = 20
ATTEMPTS: Final = 3
_PASSING_STATUSES: Final = (408, 409, 429, 500, 502, 503, 504)


class ObjectStoreError(RaftKvError):
    """A request failed. It is no `BackupError`, so that no reader takes it for a bad file."""


class OutageError(ObjectStoreError):
    """The same request may succeed later."""


class NoSuchObjectError(ObjectStoreError):
    """The bucket exists, but the object does not."""


class PreconditionError(ObjectStoreError):
    """The object is not as a conditional request expected."""


class Listed(NamedTuple):
    """An object in a listing."""

    size: int
    etag: str


class Prefix:
    """The objects below a URL, by their relative names; the empty name is the URL itself.

    The constructor and every method raise `ObjectStoreError`.
    """

    def __init__(self, url: str) -> None:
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
            retries={"mode": "standard", "total_max_attempts": ATTEMPTS},
        )
        with self._translating(""):
            self._client = boto3.Session().client("s3", config=config)

    def close(self) -> None:
        self._client.close()

    @property
    def endpoint(self) -> str:
        return str(self._client.meta.endpoint_url)

    @property
    def sends_checksums(self) -> bool:
        return bool(self._client.meta.config.request_checksum_calculation == "when_supported")

    def url_of(self, name: str) -> str:
        return f"{self.url}/{name}" if name else self.url

    def call(self, operation: str, name: str, **arguments: Any) -> Any:
        """Call a method of boto3's client for one object."""
        key = "/".join(filter(None, (self._path, name)))
        with self._translating(name):
            return getattr(self._client, operation)(Bucket=self._bucket, Key=key, **arguments)

    def get(self, name: str, **conditions: str) -> tuple[bytes, str]:
        """Return the content and the ETag."""
        attempts = ATTEMPTS
        while True:
            reply = self.call("get_object", name, **conditions)
            try:
                with self._translating(name), contextlib.closing(reply["Body"]) as body:
                    return body.read(), reply["ETag"]
            except OutageError:
                # The library does not retry once the body has begun.
                if not (attempts := attempts - 1):
                    raise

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
        with self._translating(""):
            page = self._client.list_objects_v2(Bucket=self._bucket, Prefix=self._path, MaxKeys=1)
        return dict(_objects_of(page)).get(self._path)

    def objects(self) -> Iterator[tuple[str, Listed]]:
        start = self._path and f"{self._path}/"
        with self._translating(""):
            pages = self._client.get_paginator("list_objects_v2")
            for page in pages.paginate(Bucket=self._bucket, Prefix=start):
                yield from ((key.removeprefix(start), one) for key, one in _objects_of(page))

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


def _objects_of(page: Any) -> Iterator[tuple[str, Listed]]:
    return ((one["Key"], Listed(one["Size"], one["ETag"])) for one in page.get("Contents", ()))


def _error_of(url: str, reply: Any) -> ObjectStoreError:
    status = reply.get("ResponseMetadata", {}).get("HTTPStatusCode")
    code, message = (reply.get("Error", {}).get(field) for field in ("Code", "Message"))
    text = f"{url}: the object store answered {code or status}: {message}"
    if code in ("NoSuchKey", "InvalidRange"):
        return NoSuchObjectError(text)
    if status == 412:
        return PreconditionError(text)
    if status in _PASSING_STATUSES or code == "RequestTimeout":
        return OutageError(text)
    return ObjectStoreError(text)
