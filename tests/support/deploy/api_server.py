"""As much of Kubernetes' API server as Helm needs to install and upgrade a release.

It only stores objects, so nothing runs, and Helm must neither wait nor use hooks.
"""

import base64
import collections
import contextlib
import io
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs

KINDS = {
    "v1": ("ConfigMap", "PersistentVolumeClaim", "Pod", "Secret", "Service", "ServiceAccount"),
    "apps/v1": ("Deployment", "StatefulSet"),
    "batch/v1": ("CronJob", "Job"),
    "networking.k8s.io/v1": ("NetworkPolicy",),
    "policy/v1": ("PodDisruptionBudget",),
}


def _plural(kind):
    return kind.lower().replace("policy", "policie") + "s"


def _discovery():
    groups = []
    pages = {
        "/version": {"major": "1", "minor": "33", "gitVersion": "v1.33.0"},
        "/api": {"kind": "APIVersions", "versions": ["v1"]},
        "/apis": {"kind": "APIGroupList", "groups": groups},
    }
    for version, kinds in KINDS.items():
        resources = [{"name": _plural(one), "kind": one, "namespaced": True} for one in kinds]
        pages["/api/v1" if version == "v1" else f"/apis/{version}"] = {
            "kind": "APIResourceList", "groupVersion": version, "resources": resources,
        }  # fmt: skip
        if name := version.rpartition("/")[0]:
            groups.append({"name": name, "versions": [{"groupVersion": version, "version": "v1"}]})
    return pages


def _fields(data):
    """Return the length-delimited fields of a protobuf message, by number."""
    stream, found = io.BytesIO(data), collections.defaultdict(list)

    def number():
        (byte,) = stream.read(1)
        return byte if byte < 128 else byte - 128 + 128 * number()

    while stream.tell() < len(data):
        tag, value = number(), number()
        if tag & 7:
            found[tag >> 3].append(stream.read(value))
    return found


def _decode(body):
    """Helm sends the Secrets with its releases as protobuf, and everything else as JSON."""
    if not body.startswith(b"k8s\0"):
        return json.loads(body)

    def table(entries, show):
        return {one[1][0].decode(): show(one[2][0]) for one in map(_fields, entries)}

    secret = _fields(_fields(body[4:])[2][0])
    head = _fields(secret[1][0])
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": head[1][0].decode(), "labels": table(head[11], bytes.decode)},
        "data": table(secret[2], lambda value: base64.b64encode(value).decode()),
    }


class _Handler(BaseHTTPRequestHandler):
    def _serve(self):
        objects, (path, _, query) = self.server.objects, self.path.partition("?")
        selector = parse_qs(query).get("labelSelector", [""])[0]
        labels = {tuple(one.split("=")) for one in selector.split(",") if one}
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        found = objects.get(path)
        if self.command == "DELETE":
            objects.pop(path, None)
        elif self.command != "GET":
            found = _decode(body)
            objects[f"{path}/{found['metadata']['name']}" if self.command == "POST" else path] = (
                found
            )
        for version, kinds in KINDS.items():
            for kind in kinds:
                if path.endswith(f"/{_plural(kind)}") and self.command == "GET":
                    items = [one for at, one in [*objects.items()] if at.startswith(f"{path}/")]
                    items = [
                        one for one in items if labels <= one["metadata"].get("labels", {}).items()
                    ]
                    found = {"apiVersion": version, "kind": f"{kind}List", "items": items}
        status = 200 if found else 404
        missing = {"kind": "Status", "apiVersion": "v1", "reason": "NotFound", "code": 404}
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(found or missing).encode())

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = _serve

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def api_server(directory):
    """Yield Helm's options for an empty server, and its objects by path."""
    with ThreadingHTTPServer(("127.0.0.1", 0), _Handler) as server:
        server.objects = _discovery()
        config = {
            "clusters": [
                {"name": "t", "cluster": {"server": f"http://127.0.0.1:{server.server_port}"}}
            ],
            "contexts": [{"name": "t", "context": {"cluster": "t"}}],
            "current-context": "t",
        }
        (directory / "kubeconfig").write_text(json.dumps(config))
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            options = ("--kubeconfig", directory / "kubeconfig", "--no-hooks", "--server-side=true")
            yield (*options, "--disable-openapi-validation"), server.objects
        finally:
            server.shutdown()
            thread.join()
