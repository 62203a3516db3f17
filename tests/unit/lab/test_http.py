"""Who may break the cluster of a lab: its own page, on this machine, and nobody else."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import aiohttp
import pytest

from raftkv.lab.http import LabHttpServer, is_here, may_act
from raftkv.lab.manual_faults import RefusedError
from raftkv.lab.replay_file import Recording
from tests.support.free_ports import free_port


class FakePicture:
    beat = 0
    change = b"{}"

    def ask(self, origins: object) -> None:
        pass

    def is_waiting(self, patience_s: float) -> bool:
        return False

    def advance(self) -> None:
        self.beat += 1

    def snapshot(self) -> bytes:
        return b"{}"

    opening = snapshot

    def within(self, message, databases):
        return message

    def clear(self) -> None:
        pass


class FakeGuide:
    """Also stands in for the manual faults."""

    def __init__(self) -> None:
        self.done: list[tuple[object, ...]] = []

    def require_manual_faults(self) -> FakeGuide:
        return self

    def __getattr__(self, name: str) -> Callable[..., None]:
        return lambda *given: self.done.append((name, *given))

    def run_checks(self) -> None:
        raise RefusedError("wait")


class Served:
    def __init__(self, session: aiohttp.ClientSession, port: int, guide: FakeGuide) -> None:
        self.session = session
        self.port = port
        self.done = guide.done

    def url(self, path: str) -> str:
        return f"http://127.0.0.1:{self.port}{path}"

    async def wish(self, body: str | bytes, **headers: str) -> tuple[int, str]:
        async with self.session.post(self.url("/api/lab"), data=body, headers=headers) as answer:
            return answer.status, await answer.text()


def serve(body: Callable[[Served], Awaitable[None]]) -> None:
    async def main() -> None:
        guide: Any = FakeGuide()
        port = free_port()
        recording = Recording()
        recording.take(b"{}")
        site = LabHttpServer(port, FakePicture(), guide, recording)
        async with site.serve(), aiohttp.ClientSession() as session:
            await asyncio.wait_for(body(Served(session, port, guide)), 30)

    asyncio.run(main())


def test_posted_actions_reach_the_session() -> None:
    async def body(served: Served) -> None:
        for wish in (
            b'{"wish": "cable", "between": ["n1", "n2"], "broken": true}',
            b'{"wish": "cable", "between": ["n1", "n2"], "broken": false}',
            b'{"wish": "fault", "kind": "kill", "node": "n1", "broken": true}',
            b'{"wish": "fault", "kind": "kill", "node": "n1", "broken": false}',
            b'{"wish": "mend"}',
            b'{"wish": "next", "scenario": "partition"}',
        ):
            assert (await served.wish(wish))[0] == 204
        assert served.done == [
            ("cut", "n1", "n2"), ("restore", "n1", "n2"), ("inject", "kill", "n1"),
            ("revert", "kill", "n1"), ("revert_all",), ("advance", "partition"),
        ]  # fmt: skip
        assert await served.wish(b'{"wish": "judge"}') == (409, '{"error": "wait"}')

    serve(body)


@pytest.mark.parametrize(
    "wish",
    [
        b"", b"\xff", b"{}", b'{"wish": "drop"}', b'{"wish": "cable", "between": ["n1"]}',
        b'{"wish": "fault", "kind": 5, "node": "n1", "broken": true}', b"x" * 5000,
    ],
)  # fmt: skip
def test_malformed_actions_are_refused(wish: bytes) -> None:
    async def body(served: Served) -> None:
        status, _ = await served.wish(wish)
        assert status in (400, 413)
        assert not served.done

    serve(body)


def test_cross_origin_actions_are_refused() -> None:
    async def body(served: Served) -> None:
        wish = b'{"wish": "mend"}'
        own = f"http://127.0.0.1:{served.port}"
        assert (await served.wish(wish, Origin=own))[0] == 204
        for headers in (
            {"Origin": "http://evil.example"},
            {"Origin": "null"},
            {"Origin": f"http://127.0.0.1:{served.port + 1}"},
            {"Sec-Fetch-Site": "cross-site"},
            {"Host": "evil.example", "Origin": "http://evil.example"},
        ):
            assert (await served.wish(wish, **headers))[0] == 403, headers
        assert served.done == [("revert_all",)]

    serve(body)


def test_a_foreign_host_header_gets_403() -> None:
    async def body(served: Served) -> None:
        for path in ("/", "/page/lab.js", "/api/live", "/api/lab/run"):
            async with served.session.get(
                served.url(path), headers={"Host": "evil.example"}
            ) as answer:
                assert answer.status == 403, path

    serve(body)


def test_the_page_and_the_run_are_handed_out() -> None:
    async def body(served: Served) -> None:
        for path, words in (
            ("/", '<div id="lab">'), ("/page/lab.js", "/api/lab"), ("/page/lab.css", ".ring"),
            ("/page/page.js", ""), ("/api/lab/run", 'id="run"'),
        ):  # fmt: skip
            async with served.session.get(served.url(path)) as answer:
                assert answer.status == 200, path
                assert words in await answer.text()
        assert "attachment" in answer.headers["Content-Disposition"]
        async with served.session.ws_connect(served.url("/api/live")) as socket:
            assert (await socket.receive()).data == "{}"

    serve(body)


def test_only_loopback_requests_count_as_local() -> None:
    assert is_here("127.0.0.1", "127.0.0.1:17409")
    assert is_here("127.0.0.1", "localhost:17409")
    assert is_here("::1", "[::1]:17409")
    assert not is_here("10.0.0.5", "127.0.0.1:17409")
    assert not is_here("127.0.0.1", "10.0.0.5:17409")
    assert not is_here("127.0.0.1", "")
    assert not is_here("", "localhost")


def test_a_program_needs_no_origin_and_a_browser_its_own() -> None:
    assert may_act("localhost:1", None, ["Host", "User-Agent"])
    assert not may_act("localhost:1", None, ["Host", "Sec-Fetch-Mode"])
    assert may_act("localhost:1", "http://localhost:1", ["Origin"])
    assert not may_act("localhost:1", "https://localhost:1", ["Origin"])
