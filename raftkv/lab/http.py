"""HTTP server for the lab's page: the live page plus fault controls.

Listens on loopback only. A request must come from loopback and name this machine in `Host`. Actions
from other origins are rejected, because any page open in the browser can send requests here. Nodes
do not serve the `/api/lab` routes.

    /                the page; assets and WebSocket are the same as on a node
    POST /api/lab    executes an action (the structs below, tagged by `action`)
    /api/lab/run     the run so far, as one HTML file
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import Final

import msgspec
from aiohttp import web

from raftkv.admin.origin_check import is_from_browser, is_here
from raftkv.admin.pages import NODE_PAGE, Bundle, ClusterView, LivePages
from raftkv.deploy.cluster_files import LOCAL_HOST
from raftkv.lab.manual_faults import RefusedError
from raftkv.lab.replay_file import Recording, saved_run
from raftkv.lab.web_control import WebControl

LAB_PAGE: Final = Bundle("lab.html", NODE_PAGE.parts | {"lab.js", "lab.css"})
_BODY_BYTES_MAX: Final = 1024
_SHUTDOWN_S: Final = 0.5
_FILE_NAME: Final = "raftkv-lab.html"


class LinkAction(msgspec.Struct, tag="cable", tag_field="wish"):
    """Cut or restore the link between two nodes."""

    between: tuple[str, str]
    broken: bool


class NodeAction(msgspec.Struct, tag="fault", tag_field="wish"):
    """Inject or revert a node fault; `kind` is a key of `manual_faults.NODE_FAULTS`."""

    kind: str
    node: str
    broken: bool


class RevertAllAction(msgspec.Struct, tag="mend", tag_field="wish"):
    """Revert all manual faults."""


class NextAction(msgspec.Struct, tag="next", tag_field="wish"):
    """Continue the paused scenario, or start the next or the named one."""

    scenario: str = ""


class CheckAction(msgspec.Struct, tag="judge", tag_field="wish"):
    """Run the consistency checks."""


Action = LinkAction | NodeAction | RevertAllAction | NextAction | CheckAction
_DECODER: msgspec.json.Decoder[Action] = msgspec.json.Decoder(Action)


def may_act(host: str, origin: str | None, headers: Iterable[str]) -> bool:
    """Whether a state-changing request comes from the lab's own page or from a non-browser.

    Args:
        host: The `Host` header.
        origin: The `Origin` header.
        headers: Names of all headers.
    """
    if origin is None:
        # Browsers send `Origin` with every state-changing request.
        return not is_from_browser(headers)
    return origin.lower() == f"http://{host.lower()}"


class LabHttpServer:
    """HTTP server of one lab.

    Args:
        port: Port to listen on, on loopback.
        picture: State shown on the page.
        control: Executes the user's actions.
        recording: Recording of the run, for download.
    """

    def __init__(
        self, port: int, picture: ClusterView, control: WebControl, recording: Recording
    ) -> None:
        self.url = f"http://{LOCAL_HOST}:{port}/"
        self._port = port
        self._control = control
        self._recording = recording
        self._pages = LivePages(picture, names=tuple, origins=tuple, bundle=LAB_PAGE)

    @contextlib.asynccontextmanager
    async def serve(self) -> AsyncIterator[None]:
        """Serve requests until the context exits.

        Raises:
            OSError: The port is in use.
        """
        application = web.Application(client_max_size=_BODY_BYTES_MAX, middlewares=[_guard])
        application.router.add_get("/", self._pages.index)
        application.router.add_post("/api/lab", self._handle_action)
        application.router.add_get("/api/lab/run", self._handle_run)
        self._pages.add_routes(application)
        runner = web.AppRunner(
            application, handle_signals=False, access_log=None, shutdown_timeout=_SHUTDOWN_S
        )
        await runner.setup()
        beating = asyncio.create_task(self._pages.beat_always())
        try:
            await web.TCPSite(runner, LOCAL_HOST, self._port).start()
            yield
        finally:
            beating.cancel()
            await asyncio.gather(beating, return_exceptions=True)
            await runner.cleanup()

    async def _handle_action(self, request: web.Request) -> web.Response:
        headers = request.headers
        if not may_act(headers.get("Host", ""), headers.get("Origin"), headers):
            return _error_response(403, "only the lab's own page may inject faults")
        try:
            action = _DECODER.decode(await request.read())
            self._execute(action)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            return _error_response(400, str(error))
        except RefusedError as error:
            return _error_response(409, str(error))
        return web.Response(status=204)

    def _execute(self, action: Action) -> None:
        control = self._control
        match action:
            case LinkAction(between=(one, other), broken=broken):
                manual_faults = control.require_manual_faults()
                (manual_faults.cut if broken else manual_faults.restore)(one, other)
            case NodeAction(kind=kind, node=node, broken=broken):
                manual_faults = control.require_manual_faults()
                (manual_faults.inject if broken else manual_faults.revert)(kind, node)
            case RevertAllAction():
                control.require_manual_faults().revert_all()
            case NextAction(scenario=scenario):
                control.advance(scenario)
            case CheckAction():
                control.run_checks()

    async def _handle_run(self, request: web.Request) -> web.Response:
        packed = self._recording.packed()
        body = await asyncio.get_running_loop().run_in_executor(None, saved_run, packed)
        return web.Response(
            body=body, content_type="text/html", charset="utf-8",
            headers={"Content-Disposition": f'attachment; filename="{_FILE_NAME}"'},
        )  # fmt: skip


def _error_response(status: int, reason: str) -> web.Response:
    return web.json_response({"error": reason}, status=status)


@web.middleware
async def _guard(
    request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """Reject requests that are not from this machine or use a foreign `Host`."""
    if not is_here(request.remote or "", request.headers.get("Host", "")):
        return _error_response(
            403, "the lab accepts only local requests: use the URL that it printed"
        )
    return await handler(request)
