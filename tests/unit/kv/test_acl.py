"""Users: rules, judgement, and what the log and images hold. Compared with Redis elsewhere."""

from __future__ import annotations

import random

import pytest

from raftkv.errors import CommandError, ProtocolError
from raftkv.kv.acl import users as users_module
from raftkv.kv.acl.checker import AclChecker, UnauthenticatedChecker
from raftkv.kv.acl.command_sets import CATEGORIES, NAMES, covered_by
from raftkv.kv.acl.passwords import derive, redis_hash
from raftkv.kv.acl.setuser import prepared
from raftkv.kv.acl.users import DEFAULT, User, Users
from raftkv.kv.catalog.databases import prefix_of
from raftkv.kv.catalog.opcodes import ErrorReply, Opcode
from raftkv.kv.commands import acl
from raftkv.kv.store import KvStore
from tests.support.kv.driver import apply, load_snapshot

SALT = bytes(16)


def user(*rules: str) -> User:
    """A new user with these rules, none of which has a password."""
    found = User(1)
    for rule in prepared(found, [rule.encode() for rule in rules], SALT):
        found = found.with_rule(rule, checks_names=False)
    return found


def refused(rights: User, line: str) -> str | None:
    refusal = AclChecker(rights).refusal(line.encode().split())
    return None if refusal is None else f"{refusal.reason} {refusal.subject.decode()}"


def test_every_command_is_in_a_category_and_covered_by_its_name() -> None:
    for name in NAMES:
        assert name in covered_by(name)
    assert frozenset().union(*(covered_by(f"@{name}") for name in CATEGORIES)) == NAMES


@pytest.mark.parametrize(
    ("rules", "line", "expected"),
    [
        ("~app:* +@all", "KV GET app:1", None),
        ("~app:* +@all", "KV GET other", "key other"),
        ("~app:* +@all", "KV RANGE PREFIX app:", None),
        ("~app:* +@all", "KV RANGE PREFIX app:x", None),
        ("~app:* +@all", "KV RANGE PREFIX ap", "key ap"),
        ("~app:* +@all", "KV RANGE app:a app:b", None),
        ("~app:* +@all", "KV RANGE app:a b", "key app:a"),
        ("%W~app:* +@all", "KV RANGE PREFIX app:", "key app:"),
        ("~app:?* +@all", "KV WATCH PREFIX app:", "key app:"),
        ("~app:* +@all", "KV WATCH PREFIX app:", None),
        ("~app:* +@all", "KV WATCH KEY other", "key other"),
        ("~app:* +@all", "CLIENT TRACKING ON BCAST", "key *"),
        ("~app:* +@all", "CLIENT TRACKING ON BCAST PREFIX app: PREFIX b", "key b"),
        ("~app:* +@all", "CLIENT TRACKING ON BCAST PREFIX app:", None),
        ("~app:* +@all", "RANDOMKEY", "key *"),
        ("~app:* +@all", "SORT app:1 BY w_*", "key w_*"),
        ("~app:* +@all", "KV LEASE LIST", "key *"),
        ("~app:* +@all", "KV LEASE TTL 1 KEYS", "key *"),
        ("~app:* +@all", "KV LEASE TTL 1", None),
        ("~app:* +@all", "KV LEASE ATTACH 1 app:1 b", "key b"),
        ("%R~app:* +@all", "KV LEASE ATTACH 1 app:1", "key app:1"),
        ("~app:* +@all", "KV ONCE 1 1 1 SET b 1", "key b"),
        ("~app:* +@all -set", "KV ONCE 1 1 1 SET app:1 1", "command set"),
        ("~app:* +@all -kv|once", "KV ONCE 1 1 1 SET app:1 1", "command kv|once"),
        ("~* +exec +get +watch", "KV EXEC 1 a 0 1 2 GET a", None),
        ("~* +exec +get", "KV EXEC 1 a 0 1 2 GET a", "command watch"),
        ("~* +get", "KV EXEC 0 1 2 GET a", "command exec"),
        ("~* +exec +get", "KV EXEC 0 2 2 GET a 3 SET a 1", "command set"),
        ("~a +@all", "KV EXEC 0 2 2 GET a 2 GET b", "key b"),
        ("~a +@all", "KV TXN 1 b VALUE = x 0 0", "key b"),
        ("~a +@all", "KV TXN 0 0 1 2 GET b", "key b"),
        ("~* +flushdb", "KV FLUSHDB 3", None),
        ("~* +@kv", "KV FLUSHDB 3", "command flushdb"),
        ("~a +@all", "KV EVAL 3 EVAL script 1 b", "key b"),
        ("~a +@all -eval", "KV EVAL 3 EVAL script 1 a", "command eval"),
        ("~* +@raft", "RAFT MEMBER REMOVE n1", None),
        ("~* +@all -@admin", "RAFT MEMBER REMOVE n1", "command raft|member"),
        ("~* +@all -@dangerous", "FLUSHALL", "command flushall"),
        ("~* +@all -@dangerous", "CONFIG SET a b", "command config|set"),
        ("+@all -@all", "AUTH a b", None),
    ],
)
def test_acl_rules_apply_to_raftkv_only_commands(rules: str, line: str, expected: str | None):
    assert refused(user(*rules.split()), line) == expected


def test_keys_of_other_databases_are_judged_by_their_own_names() -> None:
    acl_checker = AclChecker(user("~app:*", "+@all"))
    assert acl_checker.refusal([b"GET", prefix_of(3) + b"app:1"]) is None
    refusal = acl_checker.refusal([b"GET", prefix_of(3) + b"b"])
    assert refusal is not None
    assert refusal.subject == b"b"


def test_acl_check_never_raises_on_random_arguments() -> None:
    chooser = random.Random(1)
    judges = [
        AclChecker(user("~a", "+@all", "(%R~b +@read)")),
        UnauthenticatedChecker(),
        AclChecker(user("+@all", "~*")),
    ]
    words = [b"", b"1", b"-1", b"99999999999", b"a", b"STREAMS", b"STORE", b"BY", b"GET", b"KEY",
             b"PREFIX", b"KV", b"EXEC", b"ONCE", b"LIST", b"BCAST"]  # fmt: skip
    for name in sorted(NAMES):
        for count in range(12):
            drawn = [chooser.choice(words) for _ in range(count)]
            for acl_checker in judges:
                acl_checker.refusal([*name.upper().encode().split(b"|"), *drawn])


class TestPasswords:
    @pytest.mark.slow
    def test_passwords_are_stored_salted_and_can_be_removed(self) -> None:
        rules = prepared(User(1), [b">one", b">two", b">one"], SALT)
        assert rules == [b"$" + derive(redis_hash(word), SALT) for word in (b"one", b"two", b"one")]
        found = User(1)
        for rule in rules:
            found = found.with_rule(rule, checks_names=True)
        assert len(found.passwords) == 2
        gone = prepared(found, [b"<one", b"!" + redis_hash(b"two")], SALT)
        assert gone == [b"!" + rule for rule in rules[:2]]

    def test_sha256_hash_rule_is_equivalent_to_its_password(self) -> None:
        given = prepared(User(1), [b"#" + redis_hash(b"one")], SALT)
        assert given == prepared(User(1), [b">one"], SALT)

    @pytest.mark.parametrize("rule", [b"<secret", b"#secret", b"!secret", b"$secret"])
    def test_errors_do_not_reveal_passwords(self, rule: bytes) -> None:
        with pytest.raises(CommandError) as caught:
            prepared(User(1), [rule], SALT)
        assert "secret" not in caught.value.message


class TestInTheStore:
    def setup_method(self) -> None:
        self.store = KvStore()

    def run(self, *command: object) -> object:
        (result,) = apply(self.store, [command])
        return result

    def test_a_change_of_a_user_is_all_or_nothing(self) -> None:
        assert self.run(int(Opcode.ACL_SETUSER), b"ann", b"on", b"~a*", b"+get") == "OK"
        before = self.store.users
        result = self.run(int(Opcode.ACL_SETUSER), b"ann", b"off", b"~*", b"~b")
        assert isinstance(result, ErrorReply)
        assert result.message.startswith("ERR Error in ACL SETUSER modifier '~b': Adding a pattern")
        assert self.store.users is before

    def test_rules_for_unknown_commands_are_kept_and_grant_nothing(self) -> None:
        self.run(int(Opcode.ACL_SETUSER), b"ann", b"+get", b"+of-tomorrow", b"-@of-tomorrow")
        ann = self.store.users.by_name[b"ann"]
        assert b"+get +of-tomorrow -@of-tomorrow" in ann.rules()
        assert AclChecker(ann).refusal([b"PING"]) is not None

    def test_recreated_user_gets_a_new_number(self) -> None:
        self.run(int(Opcode.ACL_SETUSER), b"ann")
        first = self.store.users.by_name[b"ann"].number
        assert self.run(int(Opcode.ACL_DELUSER), b"ann", b"bob") == 1
        self.run(int(Opcode.ACL_SETUSER), b"ann")
        assert self.store.users.by_name[b"ann"].number > first

    def test_user_count_and_rule_size_are_limited(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(users_module, "USERS_MAX", 2)
        assert self.run(int(Opcode.ACL_SETUSER), b"ann") == "OK"
        assert self.run(int(Opcode.ACL_SETUSER), b"bob") == ErrorReply(
            "ERR too many users, or too many rules"
        )
        monkeypatch.setattr(users_module, "RULES_BYTES_MAX", self.store.users.size)
        assert isinstance(self.run(int(Opcode.ACL_SETUSER), b"ann", b"~a"), ErrorReply)

    def test_users_survive_a_snapshot(self) -> None:
        self.run(int(Opcode.ACL_SETUSER), b"ann", b"on", b"~a", b"(%R~b +@read)", b"&c")
        self.run(int(Opcode.ACL_SETUSER), b"bob", b"$" + derive(redis_hash(b"x"), SALT))
        self.run(int(Opcode.ACL_DELUSER), b"bob")
        restored = load_snapshot(*self.store.start_snapshot().slices())
        assert restored.users == self.store.users
        assert apply(restored, [(int(Opcode.ACL_LIST),)]) == apply(
            self.store, [(int(Opcode.ACL_LIST),)]
        )

    def test_duplicate_user_in_a_snapshot_is_rejected(self) -> None:
        with pytest.raises(ProtocolError):
            Users().with_loaded([(DEFAULT, User(0))])


def test_parse_acl_rejects_an_unhashed_password() -> None:
    words = [b"ACL", b"SETUSER", b"ann", b">secret"]
    with pytest.raises(acl.UnpreparedError):
        acl.parse_acl(words, None)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    "rules",
    [
        ("~app:*", "+@all"),
        ("%R~app:*", "%W~log*", "+@all"),
        ("%R~*", "+@read", "(~app:* +get +set)"),
        ("~*", "+@all", "-get"),
        ("~a?p:*", "~*", "-@all", "+ping"),
    ],
)
def test_key_prefix_fast_path_agrees_with_the_full_check(rules: tuple[str, ...]) -> None:
    acl_checker = AclChecker(user(*rules))
    keys = (b"", b"app:", b"app:\n", b"app:1", b"ap", b"log", b"logs", b"other")
    seen = set()
    for name, key_prefixes in acl_checker.key_prefixes.items():
        for key in keys:
            # With what makes them read, too.
            for more in ((), (b"1",), (b"1", b"GET"), (b"x", b"IFEQ", b"1"), (b"SET", b"u8", b"0")):
                if key.startswith(key_prefixes):
                    seen.add(name)
                    assert acl_checker.refusal([name, key, *more]) is None
    assert bool(seen) == (rules[-1] != "+ping")
    assert b"get" not in acl_checker.key_prefixes or rules[-1] != "-get"
