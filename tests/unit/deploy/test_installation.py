"""Which files `raftkv install` would write, and which it would have to replace."""

from pathlib import Path

import pytest

from raftkv.cli.commands.cluster.member_machine import write_directory
from raftkv.cli.profile import read_profile
from raftkv.config.loader import load_config
from raftkv.config.pins import read_pin_file, write_pin
from raftkv.deploy.ca import read_node_certificate
from raftkv.deploy.installation import Action, Planner, kind_of
from raftkv.errors import ConfigError
from raftkv.storage.encryption_keys import add_data_key
from tests.support.cli.runner import run_command

ID, OTHER_ID = "a" * 32, "b" * 32
SOURCE, INSTALLED = Path("new/n1/node.toml"), Path("root/etc/raftkv/node.toml")


@pytest.fixture(autouse=True)
def new_cluster(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    init = ["init", "--hosts", "a.example,b.example", "--no-tls", "--dir", "new"]
    assert run_command(init).exit_code == 0


def planner(name="n1"):
    return Planner(Path("new", name), "/srv/bin/raftkv", Path("root"))


def install(installation):
    for file in installation.files:
        file.path.parent.mkdir(parents=True, exist_ok=True)
        file.path.write_bytes(file.data)


def changes(installation):
    return {one.path.name: one.action for one in installation.files if one.action != Action.KEEP}


def test_only_an_installed_config_creates_users_and_watches_the_backups():
    Path("new/n1/notes.txt").touch()
    install(planner().node())
    written, installed = load_config(SOURCE).config, load_config(INSTALLED).config
    assert (written.security.users_file, written.backup.age_seconds_max) == ("", 0)
    assert installed.security.users_file == "/etc/raftkv/users.acl"
    assert (installed.backup.age_seconds_max, installed.backup.warn_if_none) == (26 * 3600, False)
    assert sorted(path.name for path in INSTALLED.parent.iterdir()) == [
        "node.toml", "password", "peer.secret", "profile.toml", "users.acl",
    ]  # fmt: skip
    assert "=/srv/bin/raftkv start" in Path("root/etc/systemd/system/raftkv.service").read_text()


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_config_keeps_its_encoding_and_its_own_backup_settings(encoding):
    text = SOURCE.read_text() + "\n[backup]\nage_seconds_max = 7\n"
    SOURCE.write_text(text, encoding, newline="\r\n")
    install(planner().node())
    assert "users_file" in INSTALLED.read_text(encoding)
    assert load_config(INSTALLED).config.backup == load_config(SOURCE).config.backup


def test_a_pin_is_added_or_kept_but_not_changed_unasked():
    install(planner().node())
    INSTALLED.write_text(INSTALLED.read_text() + "# Mine.\n")
    unpinned = SOURCE.read_text()
    write_pin(SOURCE, ID)
    assert changes(planner().node()) == {"node.toml": Action.PIN}
    install(planner().node())
    assert "# Mine." in INSTALLED.read_text()
    write_pin(SOURCE, OTHER_ID)
    assert planner().node().replaced == [INSTALLED]
    SOURCE.write_text(unpinned)
    assert changes(planner().node()) == {}
    SOURCE.write_text(unpinned.replace("= 50", "= 60"))
    assert planner().node().replaced == [INSTALLED]
    install(planner().node())
    assert read_pin_file(INSTALLED).pin == ID


def test_the_store_and_its_variables_stay_unless_others_are_given():
    backup, installed = planner("backup"), {"AWS_REGION": "here", "AWS_SECRET_ACCESS_KEY": "a #b"}
    assert backup.installed_place() == "/var/backups/raftkv"
    install(backup.backups("s3://a/b", installed))
    assert backup.installed_place() == "s3://a/b"
    assert backup.store_variables({"AWS_PAGER": "", "LANG": "C"}) == installed
    assert changes(backup.backups("s3://a/b", installed)) == {}
    moved = backup.store_variables({"AWS_REGION": "there"})
    assert moved == installed | {"AWS_REGION": "there"}
    assert changes(backup.backups("s3://a/b", moved)) == {"backup.env": Action.REPLACE}


@pytest.mark.parametrize(("unit", "drop_in", "kept"), [
    ("ExecStart=raftkv backup follow /srv/b/archive --keep 90d --key-file k", "", "90d"),
    ("ExecStart=raftkv backup follow /srv/b/archive --keep=8w", "", "8w"),
    ("ExecStart=raftkv backup follow /srv/b/archive --key-file k", "", "36500d"),
    ("ExecStart=raftkv backup follow /var/archive --keep 14d",
     "ExecStart=\nExecStart=raftkv backup follow /srv/b/archive --keep 30d", "30d"),
])  # fmt: skip
def test_units_that_were_edited_keep_their_place_and_retention(unit, drop_in, kept):
    units, backup = Path("root/etc/systemd/system"), planner("backup")
    (units / "raftkv-archive.service.d").mkdir(parents=True)
    (units / "raftkv-archive.service").write_text(f"[Service]\n{unit}\n")
    (units / "raftkv-backup.service").write_text("# Environment=KEEP=3\nEnvironment=KEEP=60\n")
    if drop_in:
        (units / "raftkv-archive.service.d/install.conf").write_text(f"[Service]\n{drop_in}\n")
    assert backup.installed_place() == "/srv/b"
    install(backup.backups("/srv/b", {}))
    assert "\nEnvironment=KEEP=60\n" in (units / "raftkv-backup.service").read_text()
    assert f"\nEnvironment=PERIOD={kept}\n" in (units / "raftkv-archive.service").read_text()
    assert changes(backup.backups("/srv/b", {})) == {}


@pytest.mark.parametrize("place", ["/srv/b", "s3://a/b"])
@pytest.mark.parametrize(("command", "kept"), [
    ("sh -c 'exec raftkv backup prune . --keep \"$$KEEP\" --key-file k'", "20"),
    ("sh -c 'exec raftkv backup prune . --keep 60 --key-file k'", "60"),
    ("sync", "36500"),
])  # fmt: skip
def test_a_nightly_command_that_was_edited_keeps_its_retention(place, command, kept):
    unit, backup = Path("root/etc/systemd/system/raftkv-backup.service"), planner("backup")
    unit.parent.mkdir(parents=True)
    unit.write_text(f"Environment=KEEP=20\nExecStart={command}\nExecStart=sync\n")
    install(backup.backups(place, {}))
    assert f"\nEnvironment=KEEP={kept}\n" in unit.read_text()
    assert changes(backup.backups(place, {})) == {}


KEYS = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret"}
SESSION = KEYS | {"AWS_SESSION_TOKEN": "old", "AWS_CREDENTIAL_EXPIRATION": "2031-05-17"}


@pytest.mark.parametrize(("given", "kept"), [
    (KEYS, KEYS),
    ({"AWS_SESSION_TOKEN": "new"}, SESSION | {"AWS_SESSION_TOKEN": "new"}),
    ({"AWS_SHARED_CREDENTIALS_FILE": "/etc/keys"}, {"AWS_SHARED_CREDENTIALS_FILE": "/etc/keys"}),
    (dict.fromkeys(KEYS, ""), {}),
])  # fmt: skip
def test_new_credentials_leave_nothing_of_the_old_ones(given, kept):
    backup = planner("backup")
    install(backup.backups("s3://a/b", SESSION))
    install(backup.backups("s3://a/b", backup.store_variables(given)))
    assert backup.store_variables({}) == kept


@pytest.mark.parametrize("place", ["", "here", "/a b", "/home", "s3://a/$b", "/a\n", "gs://a"])
def test_a_place_that_a_unit_cannot_use_is_refused(place):
    with pytest.raises(ConfigError, match="--to: "):
        planner("backup").backups(place, {})


@pytest.mark.parametrize(("path", "words"), [("new", "the whole cluster"), (".", "has none of")])
def test_a_directory_of_no_machine_is_refused(path, words):
    with pytest.raises(ConfigError, match=words):
        kind_of(Path(path))


def test_no_key_file_is_replaced_by_one_that_lacks_a_key():
    install(planner("backup").backups("/srv", {}))
    add_data_key("new/backup/backup.keys")
    assert changes(planner("backup").backups("/srv", {})) == {"backup.keys": Action.REPLACE}
    again = run_command(["init", "--hosts", "a.example", "--dir", "new", "--force"])
    assert (again.exit_code, "backup/backup.keys: has the key" in again.stderr) == (2, True)
    Path("root/etc/raftkv/backup.keys").chmod(0o600)
    added = add_data_key("root/etc/raftkv/backup.keys")
    with pytest.raises(ConfigError, match=f"has the key {added}"):
        planner("backup").backups("/srv", {})


@pytest.mark.parametrize("name", ["AWS_CA_BUNDLE", "AWS_SHARED_CREDENTIALS_FILE"])
@pytest.mark.parametrize("path", ["/run/user/0/file", "file"])
def test_a_file_of_the_store_that_the_services_cannot_see_is_refused(name, path):
    with pytest.raises(ConfigError, match=f"{name}: .*{path}"):
        planner("backup").backups("s3://bucket/prefix", {name: path})


def test_a_new_member_gets_its_own_certificate_and_not_the_operators_login():
    hosts = ["--hosts", "a.example,b.example", "--extra-host", "all.example"]
    assert run_command(["init", *hosts, "--tls", "--dir", "new", "--force"]).exit_code == 0
    with open("new/profile.toml", "a") as profile:
        profile.write('user = "ann"\ncert = "ann.pem"\nkey = "ann-key.pem"\n')
    write_pin(SOURCE, ID)
    text = SOURCE.read_text().replace('"n1"', '"n4"').replace("a.example", "d.example")
    write_directory(Path("new"), text.replace('s = "off"', 's = "required"'), is_joining=True)
    own = read_profile("new/n4/profile.toml")
    assert (own.user, Path(own.key).name, own.cluster_id) == (None, "node-key.pem", ID)
    names = read_node_certificate(Path(own.cert))[1].hosts
    assert [name for name in names if "example" in name] == ["d.example", "all.example"]
    assert read_pin_file("new/n2/node.toml").pin == ID


@pytest.mark.parametrize("mount", ["/srv/kv", "/srv", "/srv/k"])
def test_a_node_waits_for_the_mount_that_has_its_data(mount):
    SOURCE.write_text(SOURCE.read_text().replace("/var/lib/raftkv", "/srv/kv"))
    Path("root/proc/self").mkdir(parents=True)
    Path("root/proc/self/mountinfo").write_text(
        f"20 1 8:1 / / rw - ext4 /dev/sda1 rw\n21 20 8:2 /a {mount} rw - xfs /dev/sda2 rw\n"
    )
    install(planner().node())
    text = Path("root/etc/systemd/system/raftkv.service.d/install.conf").read_text()
    assert "[Unit]\nRequiresMountsFor=/srv/kv" in text
    assert (f"waiting for the mount {mount};" in text) == (mount != "/srv/k")
