"""Logins with only a password, in the form `user:password`."""

from __future__ import annotations

import pytest

from raftkv.config.limits import Limits
from raftkv.server.auth.logins import WRONG_PASSWORD
from raftkv.server.client_control import NO_PASSWORD_SET
from tests.support.server.harness import Node
from tests.support.server.simulated import ServedCluster

pytestmark = pytest.mark.usefixtures("cheap_passwords")

OK = b"OK"
WITH_DEFAULT = ["AUTH default {}", "HELLO 3 AUTH default {}"]
FORMS = ["AUTH {}", *WITH_DEFAULT]


def with_users(node, default=">root"):
    """Add the user `shop`, set the rules of `default`, and return an administrator."""
    admin = node.client()
    assert admin.ask("ACL SETUSER admin on >pw ~* &* +@all") == OK
    assert admin.ask("AUTH admin pw") == OK
    assert admin.ask("ACL SETUSER shop on >secret ~shop:* +@all -@admin") == OK
    assert admin.ask(f"ACL SETUSER default {default}") == OK
    return admin


def outcome(node, text, form="AUTH {}"):
    """Return the user of a new client after this login, or the error."""
    client = node.client()
    reply = client.ask(form.format(text))
    return reply if isinstance(reply, str) else client.ask("ACL WHOAMI")


@pytest.fixture
def node():
    return Node()


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("default", [">root", "nopass", "off", "off >shop:secret", "resetpass"])
def test_the_text_logs_in_its_user_whatever_default_needs(node, form, default):
    with_users(node, default)
    assert [outcome(node, "shop:secret", form) for _ in range(2)] == [b"shop"] * 2


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("default", [">root", "nopass", "off"])
@pytest.mark.parametrize("text", ["shop:typo", "shop:", "shop:root", "shop::secret"])
def test_a_mistyped_password_logs_in_nobody(node, form, default, text):
    with_users(node, default)
    assert [outcome(node, text, form) for _ in range(2)] == [WRONG_PASSWORD] * 2


@pytest.mark.parametrize("form", FORMS)
def test_a_password_of_default_with_a_colon_takes_precedence(node, form):
    admin = with_users(node)
    assert outcome(node, "shop:secret", form) == b"shop"
    assert admin.ask("ACL SETUSER default >shop:secret") == OK
    assert outcome(node, "shop:secret", form) == b"default"
    assert admin.ask("ACL SETUSER default <shop:secret") == OK
    assert outcome(node, "shop:secret", form) == b"shop"


def test_the_text_is_split_at_its_first_colon(node):
    admin = with_users(node)
    assert admin.ask("ACL SETUSER shop >a:b:") == OK
    assert admin.ask("ACL SETUSER team:web on >pw +@all") == OK
    assert outcome(node, "shop:a:b:") == b"shop"
    assert outcome(node, "default:root") == b"default"
    assert outcome(node, "team:web:pw") == WRONG_PASSWORD
    assert outcome(node, "team:web pw") == b"team:web"


def test_the_password_of_another_user_is_never_split(node):
    with_users(node)
    assert outcome(node, "admin shop:secret") == WRONG_PASSWORD
    assert outcome(node, "shop shop:secret") == WRONG_PASSWORD


def test_an_open_default_answers_a_text_without_a_colon_as_redis_does(node):
    with_users(node, "nopass")
    assert [outcome(node, "secret", form) for form in FORMS] == [NO_PASSWORD_SET, *[b"default"] * 2]


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("text", ["shpo:secret", ":secret", "SHOP:secret"])
def test_a_mistyped_name_does_not_log_in_an_open_default(node, form, text):
    with_users(node, "nopass")
    assert [outcome(node, text, form) for _ in range(2)] == [WRONG_PASSWORD] * 2


@pytest.mark.parametrize("default", [">root", "nopass", "off"])
def test_a_refusal_does_not_reveal_whether_the_user_exists(node, default):
    with_users(node, default)
    assert outcome(node, "nobody:typo") == outcome(node, "shop:typo") == WRONG_PASSWORD


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("default", [">root", "nopass"])
def test_a_disabled_user_is_refused_until_it_is_enabled(node, form, default):
    admin = with_users(node, default)
    for rule, expected in [("off", WRONG_PASSWORD), ("on", b"shop")] * 2:
        assert admin.ask(f"ACL SETUSER shop {rule}") == OK
        assert outcome(node, "shop:secret", form) == expected


@pytest.mark.parametrize("default", [">root", "nopass"])
def test_a_user_without_a_password_needs_only_the_colon(node, default):
    assert with_users(node, default).ask("ACL SETUSER shop nopass") == OK
    assert [outcome(node, text) for text in ("shop:", "shop:any")] == [b"shop"] * 2
    assert outcome(node, "shop") in (WRONG_PASSWORD, NO_PASSWORD_SET)


def test_a_cached_outcome_ends_when_its_user_changes(node):
    admin = with_users(node)
    for change, expected in [
        ("SETUSER web", WRONG_PASSWORD),
        ("SETUSER web on >old +@all", WRONG_PASSWORD),
        ("SETUSER web >new", b"web"),
        ("SETUSER web <new", WRONG_PASSWORD),
        ("DELUSER web", WRONG_PASSWORD),
        ("SETUSER web on >new +@all", b"web"),
    ]:
        assert admin.ask(f"ACL {change}") in (OK, 1)
        assert outcome(node, "web:new") == expected, change


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("default", [">root", "nopass"])
def test_a_failed_text_is_one_denial_and_no_log_shows_a_part_of_it(node, form, default):
    admin = with_users(node, default)
    assert admin.ask("ACL SETUSER horse on >pw") == OK
    assert admin.ask("CONFIG SET slowlog-log-slower-than 0") == OK
    monitor = node.client_after("AUTH admin pw", "MONITOR")
    node.observer.events.clear()
    assert outcome(node, "horse:battery", form) == WRONG_PASSWORD
    assert node.service.statistics.denied_logins == 1
    logs = [admin.ask(line) for line in ("ACL LOG", "SLOWLOG GET 2", "CLIENT LIST")]
    node.wait(50)
    shown = repr([logs, monitor.replies(), node.observer.events])
    assert "b'username', b'default'" in shown
    assert "(redacted)" in shown
    assert "horse" not in shown
    assert "battery" not in shown


def test_a_failed_text_keeps_the_login_and_reset_ends_it(node):
    with_users(node)
    client = node.client_after("AUTH shop:secret")
    assert client.ask("AUTH admin:typo") == WRONG_PASSWORD
    assert client.ask("ACL WHOAMI") == b"shop"
    assert client.ask("RESET") == b"RESET"
    assert client.ask("GET shop:a").startswith("NOAUTH")


@pytest.mark.parametrize("default", [">root", "nopass"])
def test_a_transaction_treats_the_text_as_a_login_with_two_arguments(node, default):
    with_users(node, default)
    replies = [
        node.client_after("AUTH admin pw").ask_all("MULTI", login, "EXEC", "ACL WHOAMI", turns=8)
        for login in ("AUTH shop:secret", "AUTH shop secret")
    ]
    assert len(replies[0]) == 4
    assert replies[0] == replies[1]


def test_the_client_counts_towards_the_quota_of_its_user():
    node = Node(limits=Limits(user_exceptions="shop clients_max=1"))
    with_users(node)
    assert outcome(node, "shop secret") == b"shop"
    assert "max number of clients" in outcome(node, "shop:secret")


def test_a_follower_forwards_with_the_rights_of_the_user():
    cluster = ServedCluster()
    cluster.set_user("shop", "~shop:* +@all")
    script = ["EVAL", "return redis.call('INCR', 'other')", "0"]
    *replies, refusal = cluster.ask(cluster.client("follower"), "AUTH shop:", "INCR shop:n", script)
    assert replies == [OK, 1]
    assert "can't access" in refusal
