"""Protected mode, on the client port, behind a resuming gateway and on the admin port."""

from dataclasses import replace

import pytest

from raftkv.admin import pages
from raftkv.config.schema import SecurityConfig, TlsConfig
from raftkv.server.net.tls_connection import TlsConnection
from raftkv.types.protected_mode import DENIED, is_from_other_machine
from tests.support.server import harness
from tests.support.server.admin_port import ELSEWHERE, LOGIN_NEEDED, hear, run
from tests.support.server.harness import Node, pipeline

pytestmark = pytest.mark.usefixtures("cheap_passwords")

OK = b"OK"
FAR = "10.0.0.9"
REASON = DENIED.removeprefix("DENIED ")


def protected(**options):
    return Node(security=SecurityConfig(), **options)


def is_refused(client):
    client.node.service.turn_ended()
    return client.replies() == [DENIED] and client.transport.closed


@pytest.mark.parametrize(
    ("peer", "own", "is_other"),
    [
        (("10.0.0.9", 1), ("10.0.0.1", 2), True),
        (("::ffff:10.0.0.9", 1, 0, 0), ("::ffff:10.0.0.1", 2, 0, 0), True),
        (("fe80::9%eth0", 1, 0, 2), ("fe80::1%eth0", 2, 0, 2), True),
        (None, ("10.0.0.1", 2), True),
        (("10.0.0.1", 1), ("10.0.0.1", 2), False),
        (("127.0.0.1", 1), ("127.0.0.2", 2), False),
        (("::ffff:127.0.0.1", 1, 0, 0), ("::ffff:127.0.0.2", 2, 0, 0), False),
        (("::1", 1, 0, 0), ("::1", 2, 0, 0), False),
        ("", "/run/gateway.sock", False),
    ],
)
def test_which_connections_come_from_another_machine(peer, own, is_other):
    assert is_from_other_machine(peer, own) is is_other


def test_another_machine_gets_only_the_refusal_whatever_it_sends():
    node = protected()
    local = node.client_after("ACL SETUSER app on >pw ~* +@all")
    client = node.client(FAR)
    client.send(pipeline("AUTH app pw", "SET k v", "AUTH default any", "SET k v"))
    node.replica.turn()
    assert is_refused(client)
    assert (local.ask("GET k"), local.ask("HELLO PROTECTED")) == (None, 1)


@pytest.mark.parametrize("rule", [">pw", "off"])
def test_other_machines_are_served_while_default_is_closed(rule):
    node = protected()
    admin = node.client_after("ACL SETUSER admin on >pw ~* +@all", "AUTH admin pw")
    assert admin.ask(f"ACL SETUSER default {rule}") == OK
    lurker, app, sender = (node.client(FAR) for _ in "123")
    assert lurker.ask("HELLO PROTECTED") == 0
    assert [one.ask("AUTH admin pw") for one in (app, sender)] == [OK, OK]
    replies = sender.ask_all("ACL SETUSER default on nopass", "SET k v")
    assert (replies, sender.transport.closed) == ([OK, DENIED], True)
    assert (is_refused(lurker), is_refused(app), admin.ask("GET k")) == (True, True, None)


def test_the_setting_opens_the_cluster():
    node = Node(security=SecurityConfig(protected_mode=False))
    assert node.client(FAR).ask_all("SET k v", "HELLO PROTECTED") == [OK, 0]


@pytest.mark.parametrize("certificates", ["off", "optional", "required"])
def test_a_port_that_requires_certificates_needs_no_password(monkeypatch, certificates):
    node = protected()
    tls = TlsConfig(client_certificates=certificates)
    node.service.config = replace(node.config, tls=tls)
    assert is_refused(node.client(FAR))
    monkeypatch.setattr(harness, "ClientConnection", TlsConnection)
    assert is_refused(node.client(FAR)) is (certificates != "required")
    assert node.client().ask("HELLO PROTECTED") == (certificates != "required")


@pytest.mark.parametrize("action", ["CONNECT {} 6379 {} 7 0 8 g 0", "SETUP {} 6379 {} 7"])
def test_a_local_gateway_gets_no_link_for_a_client_on_another_machine(action):
    node = protected()
    request = f"RAFT GATEWAY {action}".format
    assert node.client().ask(request("c" * 32, FAR)) == DENIED
    assert node.client().ask(request("c" * 32, "127.0.0.1")) == OK


def test_the_client_of_a_local_gateway_is_closed_when_the_password_is_removed():
    node = protected()
    admin = node.client_after("ACL SETUSER default >pw", "AUTH pw")
    link = node.client_after("AUTH pw")
    assert link.ask(f"RAFT GATEWAY CONNECT {'c' * 32} 6379 {FAR} 7 0 8 g 0") == OK
    assert admin.ask("ACL SETUSER default nopass") == OK
    assert link.transport.closed


def test_the_admin_port_shows_another_machine_only_probes_and_metrics():
    async def scenario(port):
        for login in ((), ("default", "any")):
            assert await port.see_status(*login, **ELSEWHERE) == f"403 {REASON}"
        async with port.connect("/api/live", **ELSEWHERE) as socket:
            assert await hear(socket) == {"login": "refused", "reason": REASON}
            await socket.send_json({"password": "any"})
            assert await hear(socket) == {"login": "refused", "reason": REASON}
        for path in ("/livez", "/readyz", "/metrics"):
            url = f"http://127.0.0.1:{port.port}{path}"
            async with port.session.get(url, headers=ELSEWHERE) as reply:
                assert reply.status == 200
        assert (await port.see_status(), await port.see_live()) == ("200 n1", "n1")

    run(protected(), scenario)


def test_a_page_on_another_machine_is_closed_when_the_password_is_removed():
    node = protected()
    admin = node.client_after("ACL SETUSER default >pw", "AUTH pw")

    async def scenario(port):
        async with port.connect("/api/live", **ELSEWHERE) as socket:
            assert await hear(socket) == LOGIN_NEEDED
            await socket.send_json({"password": "pw"})
            assert (await hear(socket))["node"] == "n1"
            admin.send("ACL SETUSER default nopass")
            while (message := await socket.receive(timeout=10)).data != 1008:
                pass
            assert message.extra == pages.PERMISSIONS_CHANGED

    run(node, scenario)
