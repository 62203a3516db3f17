"""The page of a lab over HTTP: the one of every node, with what breaks the cluster.

Owns the server, and who may act. It listens on loopback only, and a request must come from
there, by a name of this machine, and from no foreign page: a browser sends requests for
every page that it shows. Nodes have none of these paths.

    /                the page; its parts and its WebSocket as at every node
    POST /api/lab    breaks or mends something, as `wishes` below
    /api/lab/run     the run so far, as one HTML file

Users: cli.lab. Tests: tests/unit/lab/test_http.py, tests/integration/page/test_lab_page.py.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import Final

import msgspec
from aiohttp import web

from raftkv.deploy.cluster_files import LOCAL_HOST
from raftkv.lab.manual_faults import RefusedError
from raftkv.lab.replay_file import Recording, saved_run
from raftkv.lab.web_session import Guide
from raftkv.observe.origin_check import is_from_browser, is_here
from raftkv.observe.pages import NODE_PAGE, Bundle, LivePages, Picture

LAB_PAGE: Final = Bundle("lab.html", NODE_PAGE.parts | {"lab.js", "lab.css"})
_BODY_BYTES_MAX: Final = 1024
_SHUTDOWN_S: Final = 0.5
_FILE_NAME: Final = "raftkv-lab.html"


class Cable(msgspec.Struct, tag="cable", tag_field="wish"):
    """Cut the cable between two nodes, or mend it."""

    between: tuple[str, str]
    broken: bool


class Fault(msgspec.Struct, tag="fault", tag_field="wish"):
    """Do something to a node, or take it back; `kind` is one of `hands.NODE_FAULTS`."""

    kind: str
    node: str
    broken: bool


class MendAll(msgspec.Struct, tag="mend", tag_field="wish"):
    """Take everything back."""


class GoOn(msgspec.Struct, tag="next", tag_field="wish"):
    """Go on with the scenario, or begin the next one, or a certain one."""

    scenario: str = ""


class Judge(msgspec.Struct, tag="judge", tag_field="wish"):
    """Ask for the verdict."""


_DECODER: msgspec.json.Decoder[Cable | Fault | MendAll | GoOn | Judge] = msgspec.json.Decoder(
    Cable | Fault | MendAll | GoOn | Judge
)


def may_act(host: str, origin: str | None, headers: Iterable[str]) -> bool:
    """Whether a request that changes something comes from the page of this lab, or no page at all.

    Args:
        host: The `Host` header.
        origin: The `Origin` header.
        headers: Names of all headers.
    """
    if origin is None:
        # A browser names the origin of everything that can change something.
        return not is_from_browser(headers)
    return origin.lower() == f"http://{host.lower()}"


class LabSite:
    """HTTP server of one lab.

    Args:
        port: To listen at, on loopback.
        picture: What the page shows.
        guide: Takes the wishes.
        recording: Of the run.
    """

    def __init__(self, port: int, picture: Picture, guide: Guide, recording: Recording) -> None:
        self.url = f"http://{LOCAL_HOST}:{port}/"
        self._port = port
        self._guide = guide
        self._recording = recording
        self._pages = LivePages(picture, names=tuple, origins=tuple, bundle=LAB_PAGE)

    @contextlib.asynccontextmanager
    async def serve(self) -> AsyncIterator[None]:
        """Answer until the context ends.

        Raises:
            OSError: The port is in use.
        """
        application = web.Application(client_max_size=_BODY_BYTES_MAX, middlewares=[_guard])
        application.router.add_get("/", self._pages.index)
        application.router.add_post("/api/lab", self._handle_wish)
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

    async def _handle_wish(self, request: web.Request) -> web.Response:
        headers = request.headers
        if not may_act(headers.get("Host", ""), headers.get("Origin"), headers):
            return _refusal(403, "only the page of this lab may break its cluster")
        try:
            wish = _DECODER.decode(await request.read())
            self._carry_out(wish)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            return _refusal(400, str(error))
        except RefusedError as error:
            return _refusal(409, str(error))
        return web.Response(status=204)

    def _carry_out(self, wish: Cable | Fault | MendAll | GoOn | Judge) -> None:
        guide = self._guide
        match wish:
            case Cable(between=(one, other), broken=broken):
                hands = guide.check_hands()
                (hands.cut if broken else hands.mend)(one, other)
            case Fault(kind=kind, node=node, broken=broken):
                hands = guide.check_hands()
                (hands.hurt if broken else hands.heal)(kind, node)
            case MendAll():
                guide.check_hands().let_go()
            case GoOn(scenario=scenario):
                guide.go_on(scenario)
            case Judge():
                guide.judge()

    async def _handle_run(self, request: web.Request) -> web.Response:
        packed = self._recording.packed()
        body = await asyncio.get_running_loop().run_in_executor(None, saved_run, packed)
        return web.Response(
            body=body, content_type="text/html", charset="utf-8",
            headers={"Content-Disposition": f'attachment; filename="{_FILE_NAME}"'},
        )  # fmt: skip


def _refusal(status: int, reason: str) -> web.Response:
    return web.json_response({"error": reason}, status=status)


@web.middleware
async def _guard(
    request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """Answer this machine only, by a name of its own."""
    if not is_here(request.remote or "", request.headers.get("Host", "")):
        return _refusal(403, "the lab is for this machine: open it by the address it told")
    return await handler(request)
