"""A real S3 server, SeaweedFS, and a proxy that injects faults in front of it."""

from __future__ import annotations

import contextlib
import json
import math
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from email.message import Message
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.free_ports import free_port
from tests.support.programs import require_seaweedfs

BUCKET = "backups"
WAIT_S = 60
_ACCESS_KEY, _SECRET_KEY = "raftkv-tests", "secret-of-the-tests"
_SERVICES = ("s3", "master", "volume", "filer")
# Runs where the server does, which may be another network namespace.
_PREPARE = """
import sys, time, boto3, botocore.config
client = boto3.client("s3", config=botocore.config.Config(retries=dict(total_max_attempts=1)))
while True:
    try:
        if not client.list_buckets()["Buckets"]:
            client.create_bucket(Bucket=sys.argv[1])
        client.put_object(Bucket=sys.argv[1], Key="ready", Body=bytes(4096))
        client.delete_object(Bucket=sys.argv[1], Key="ready")
        break
    except Exception as error:
        print(error, flush=True)
        time.sleep(0.1)
"""


class ObjectStore(NamedTuple):
    """A server at `HOST:PORT` with one bucket."""

    address: str
    bucket: str = BUCKET

    @property
    def environment(self) -> dict[str, str]:
        """The variables that lead a client to it, and nowhere else."""
        return {
            "AWS_ENDPOINT_URL": f"http://{self.address}",
            "AWS_ENDPOINT_URL_S3": f"http://{self.address}",
            "AWS_ACCESS_KEY_ID": _ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": _SECRET_KEY,
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_CONFIG_FILE": os.devnull,
            "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
            "no_proxy": self.address.rpartition(":")[0],
        }


@contextlib.contextmanager
def object_store(
    directory: Path, *, host: str = "127.0.0.1", inside: Sequence[str] = (), bucket: str = BUCKET
) -> Iterator[ObjectStore]:
    """Run a server with an empty bucket, or skip the test.

    Only its S3 port listens on `host`. `inside` precedes its command, and must `exec` it.
    """
    weed = require_seaweedfs()
    pytest.importorskip("boto3", reason="boto3 is not installed")
    directory.mkdir(parents=True, exist_ok=True)
    keys = {"accessKey": _ACCESS_KEY, "secretKey": _SECRET_KEY}
    user = {"name": "tests", "credentials": [keys], "actions": ["Admin"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [user]}))
    port = free_port(2 * len(_SERVICES))
    command = [
        *inside, weed, "-logtostderr", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1",
        "-master.telemetry=false", "-master.peers=none", "-master.volumeSizeLimitMB=256",
        "-volume.max=100", "-volume.minFreeSpace=0", "-filer.localSocket=filer.sock", "-s3",
        f"-s3.ip.bind={host}", "-s3.config=s3.json", "-s3.port.iceberg=0",
        "-s3.localSocket=s3.sock",
    ]  # fmt: skip
    for number, name in enumerate(_SERVICES):
        first = port + 2 * number
        command += [f"-{name}.port={first}", f"-{name}.port.grpc={first + 1}"]
    store, path = ObjectStore(f"{host}:{port}", bucket), directory / "weed.log"
    environment = {name: one for name, one in os.environ.items() if not name.startswith("AWS_")}
    with (
        path.open("ab") as log,
        subprocess.Popen(command, cwd=directory, env=environment, stdout=log, stderr=log) as server,
    ):
        try:
            try:
                subprocess.run(
                    [*inside, sys.executable, "-c", _PREPARE, bucket], stdout=log, stderr=log,
                    env=environment | store.environment, timeout=WAIT_S, check=True,
                )  # fmt: skip
            except subprocess.SubprocessError:
                pytest.fail(f"SeaweedFS did not start:\n{path.read_text()[-4000:]}")
            yield store
        finally:
            server.kill()
            for number, name in enumerate(_SERVICES):
                left = f"seaweedfs-{name}-grpc-{port + 2 * number + 1}.sock"
                Path("/tmp", left).unlink(missing_ok=True)


class Request(NamedTuple):
    method: str
    path: str
    size: int
    headers: Message


class Refusal(NamedTuple):
    """An answer in place of the store's; without a code, it has no body."""

    status: int
    code: str = ""


def like_ceph(request: Request) -> Refusal | None:
    """As reported of Ceph and Spaces: an ETag in quotes matches nothing."""
    is_quoted = request.headers.get("If-Match", "").startswith('"')
    return Refusal(412, "PreconditionFailed") if is_quoted else None


def like_b2(request: Request) -> Refusal | None:
    """As reported of Backblaze B2: no conditional writes."""
    return Refusal(501, "NotImplemented") if _is_conditional_write(request) else None


def like_google(request: Request) -> Refusal | str | None:
    """As reported of Google: no newer checksums, and conditions are only for reads."""
    if any("checksum" in name.lower() for name in request.headers):
        return Refusal(403, "SignatureDoesNotMatch")
    return "ignore" if _is_conditional_write(request) else None


def _is_conditional_write(request: Request) -> bool:
    has_condition = "If-Match" in request.headers or "If-None-Match" in request.headers
    return has_condition and request.method in ("PUT", "POST")


class FaultyProxy(ThreadingHTTPServer):
    """Forwards requests to a store.

    Attributes:
        fault: Called for each request, which it may delay. It returns None, a `Refusal`, or a
            fault: `drop` closes the connection in the middle of the request, `fail` answers 503,
            `lose` forwards it but does not answer, `cut` sends half of the answer, and `ignore`
            hides a failed condition.
        bytes_per_s: How fast it receives the body of a request.
    """

    def __init__(self, target: ObjectStore) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.target = target
        self.store = target._replace(address=f"127.0.0.1:{self.server_port}")
        self.fault: Callable[[Request], Refusal | str | None] = lambda _request: None
        self.bytes_per_s = math.inf
        self.requests: list[Request] = []
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def __exit__(self, *_error: object) -> None:
        self.shutdown()
        self.server_close()


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        with contextlib.suppress(OSError):
            self.handle_one_request()

    def forward(self) -> None:
        size = int(self.headers.get("Content-Length", 0))
        request = Request(self.command, self.path, size, self.headers)
        self.server.requests.append(request)
        body = self.receive(size // 2)
        if (fault := self.server.fault(request)) == "drop":
            return
        body += self.receive(size - len(body))
        if isinstance(fault, Refusal):
            data = (fault.code and f"<Error><Code>{fault.code}</Code></Error>").encode()
            self.answer(fault.status, {"Content-Length": str(len(data))}, data)
            return
        if fault == "fail" or len(body) < size:
            self.answer(503, {"Content-Length": "0"}, b"")
            return
        with contextlib.closing(HTTPConnection(self.server.target.address, timeout=WAIT_S)) as link:
            del self.headers["Expect"]
            link.request(self.command, self.path, body, dict(self.headers))
            reply = link.getresponse()
            data = reply.read()
        del reply.headers["Transfer-Encoding"]
        headers = {"Content-Length": str(len(data)), **reply.headers}
        if fault == "ignore" and reply.status == 412:
            self.answer(200, {"Content-Length": "0", "ETag": '"1"'}, b"")
        elif fault != "lose":
            self.answer(reply.status, headers, data[: len(data) // 2] if fault == "cut" else data)

    def receive(self, size: int) -> bytes:
        data, start_s = bytearray(), time.monotonic()
        while block := self.rfile.read(min(65_536, size - len(data))):
            data += block
            time.sleep(max(0, start_s + len(data) / self.server.bytes_per_s - time.monotonic()))
        return bytes(data)

    def answer(self, status: int, headers: dict[str, str], data: bytes) -> None:
        self.send_response_only(status)
        for name, value in (headers | {"Connection": "close"}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(data)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward
