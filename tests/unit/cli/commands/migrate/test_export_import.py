"""`raftkv export` and `raftkv import` as commands: files, failures, going on."""

from __future__ import annotations

import json
import os
import threading
from functools import partial
from pathlib import Path

import pytest

from raftkv import Client
from raftkv.cli.commands.migrate import export
from raftkv.client.protocol import encode_request
from raftkv.migrate import importer, staging
from tests.support.cli.runner import Run
from tests.support.client.fake_cluster import FakeCluster


@pytest.fixture(autouse=True)
def _keys(cluster: FakeCluster) -> None:
    cluster.keys.update({b"a": b"1", b"b": b"\xff", b"c": b"text"})


def keys_of(text: str) -> list[object]:
    return [json.loads(line)["key"] for line in text.splitlines()]


def test_an_export_goes_to_standard_output_or_to_a_file(run: Run, tmp_path: Path) -> None:
    result = run("export")
    assert keys_of(result.stdout) == ["a", "b", "c"]
    summary = "exported 3 keys; each key as of its own moment\n"
    assert result.stderr.startswith("warning: reading key by key: no node can serve a backup")
    assert result.stderr.endswith("\nexported 3 keys\n")
    assert run("export", "--consistency", "store").exit_code == 1
    file = tmp_path / "keys.jsonl"
    result = run("export", str(file), "--consistency", "key")
    assert (result.stdout, result.stderr, result.exit_code) == (summary, "", 0)
    assert file.read_text() == run("export").stdout
    assert list(tmp_path.iterdir()) == [file]


@pytest.mark.parametrize("option", [("--match", "?"), ("--type", "string")])
def test_a_filtered_export_takes_no_snapshot_unasked(run: Run, option: tuple[str, str]) -> None:
    assert run("export", *option).stderr.startswith("exported 3 keys")
    assert "backup" in run("export", *option, "--consistency", "store").stderr


def test_an_export_replaces_nothing_unasked(run: Run, tmp_path: Path) -> None:
    file = tmp_path / "keys.jsonl"
    file.write_text("precious")
    result = run("export", str(file))
    assert result.exit_code == 2
    assert "--force" in result.stderr
    assert file.read_text() == "precious"
    assert run("export", str(file), "--force", "--json").stdout.startswith(
        '{"keys": 3, "leased": 0,'
    )


def test_an_import_sets_the_keys(run: Run, cluster: FakeCluster, tmp_path: Path) -> None:
    file = tmp_path / "keys.jsonl"
    run("export", str(file))
    cluster.keys.clear()
    result = run("import", str(file))
    assert (result.stdout, result.exit_code) == ("imported 3 keys\n", 0)
    assert cluster.keys == {b"a": b"1", b"b": b"\xff", b"c": b"text"}
    cluster.keys[b"a"] = b"newer"
    result = run("import", str(file), "--keep-existing", "--json")
    assert json.loads(result.stdout) == {
        "done": 0, "kept": 3, "expired": 0, "empty": 0, "failed": 0,
    }  # fmt: skip
    assert cluster.keys[b"a"] == b"newer"
    assert run("import", stdin=file.read_bytes()).stdout == "imported 3 keys\n"
    assert cluster.keys[b"a"] == b"1"


def test_resp_files_hold_commands(run: Run, cluster: FakeCluster, tmp_path: Path) -> None:
    file = tmp_path / "keys.resp"
    run("export", str(file))
    assert file.read_bytes().startswith(encode_request((b"SET", b"a", b"1")))
    cluster.keys.clear()
    assert run("import", str(file)).stdout == "imported 3 commands\n"
    assert cluster.keys == {b"a": b"1", b"b": b"\xff", b"c": b"text"}


def test_an_interrupted_export_goes_on(
    run: Run, cluster: FakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.keys.clear()
    cluster.keys.update({b"k%02d" % number: b"v" for number in range(40)})
    monkeypatch.setattr(export, "_PAGE_KEYS", 10)
    file = tmp_path / "keys.jsonl"
    real_page_done = export._Output.page_done

    def die_behind_page_2(self: export._Output, cursor: int) -> None:
        real_page_done(self, cursor)
        if cursor == 20:
            self.write(b"half a li")
            raise OSError(28, "No space left on device")

    monkeypatch.setattr(export._Output, "page_done", die_behind_page_2)
    result = run("export", str(file))
    assert result.exit_code == 1
    assert "No space left" in result.stderr
    assert not file.exists()
    monkeypatch.undo()
    monkeypatch.setattr(export, "_PAGE_KEYS", 10)
    cluster.executed.clear()

    assert run("export", str(file), "--match", "k*").exit_code == 1  # other options
    result = run("export", str(file))
    assert result.exit_code == 0
    assert "resuming after 20 keys" in result.stderr
    assert keys_of(file.read_text()) == [f"k{number:02d}" for number in range(40)]
    assert (b"SCAN", b"0", b"COUNT", b"10") not in [words for _, words in cluster.executed]
    assert list(tmp_path.iterdir()) == [file]


def test_an_import_of_keys_repeats_what_is_unknown(
    run: Run, cluster: FakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "keys.jsonl"
    run("export", str(file))
    cluster.keys.clear()
    cluster.sessions.is_known = False
    monkeypatch.setattr(importer, "_BATCH_COMMANDS", 2)
    cluster.nodes[0].acts += ["", "UNKNOWN timeout"]
    assert run("import", str(file)).stdout == "imported 3 keys\n"
    assert cluster.keys == {b"a": b"1", b"b": b"\xff", b"c": b"text"}


@pytest.mark.slow
def test_an_import_of_keys_repeats_what_was_fenced_at_the_end_of_the_deadline(
    run: Run, cluster: FakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "keys.jsonl"
    run("export", str(file))
    cluster.keys.clear()
    monkeypatch.setattr(importer, "_BATCH_COMMANDS", 1)
    cluster.nodes[0].acts += ["", "hang"]
    # The client asks for the outcome only in the last tenth, which a busy machine must not miss.
    assert run("import", str(file), "--deadline", "5").output == "imported 3 keys\n"
    assert cluster.keys == {b"a": b"1", b"b": b"\xff", b"c": b"text"}
    assert b"OUTCOME" in [words[1] for words in cluster.sessions.asked]


def test_an_import_that_keeps_failing_says_where_to_go_on(
    run: Run, cluster: FakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "keys.jsonl"
    run("export", str(file))
    second = file.read_bytes().index(b"\n") + 1
    cluster.keys.clear()
    cluster.sessions.is_known = False
    monkeypatch.setattr(importer, "_BATCH_COMMANDS", 1)
    cluster.nodes[0].acts += ["", *["UNKNOWN timeout"] * 5]
    result = run("import", str(file))
    assert result.exit_code == 5
    assert f"1 key done; resume with --offset {second}" in result.stderr
    assert run("import", str(file), "--offset", str(second)).stdout == "imported 2 keys\n"
    assert cluster.keys == {b"a": b"1", b"b": b"\xff", b"c": b"text"}


def test_commands_are_sent_until_they_have_taken_effect_once(
    run: Run, cluster: FakeCluster, tmp_path: Path
) -> None:
    file = tmp_path / "counts.resp"
    file.write_bytes(encode_request((b"INCR", b"n")) * 5)
    cluster.nodes[0].acts += ["", "drop after", "UNKNOWN timeout", "drop before"]
    assert run("import", str(file)).output == "imported 5 commands\n"
    assert cluster.keys[b"n"] == b"5"


def test_commands_without_a_number_are_never_sent_twice(
    run: Run, cluster: FakeCluster, tmp_path: Path
) -> None:
    cluster.sessions.is_known = False
    file = tmp_path / "counts.resp"
    incr = encode_request((b"INCR", b"n"))
    file.write_bytes(incr * 3)
    cluster.nodes[0].acts += ["", "drop after"]
    result = run("import", str(file))
    assert result.exit_code == 5
    assert f"--offset {len(incr)}" in result.stderr
    assert cluster.keys[b"n"] == b"2"


def test_failed_commands_are_counted_and_shown(run: Run, tmp_path: Path) -> None:
    file = tmp_path / "wrong.resp"
    file.write_bytes(encode_request((b"INCR", b"c")) * 7 + encode_request((b"SET", b"d", b"1")))
    result = run("import", str(file))
    assert result.exit_code == 1
    assert result.stdout == "imported 1 command, 7 failed\n"
    assert result.stderr.count("not an integer") == staging.FAILURES_SHOWN


WRONG_FILES = [
    (b"nonsense\n", "line 1: invalid key record"),
    (b'\n{"key": "a", "type": "text", "value": "2"}\n', "line 2: invalid key record: type must be"),
    ('{"key": "\u00e9", "type": "string", "value": "2"}\n'.encode("latin-1"),
     "line 1: is not UTF-8 after 9 bytes; save the file as UTF-8"),
    (b'{"key": "a", "type": "list", "value": ["x"], "part": 1}\n', "line 1: the parts of a key"),
    (b'{"key": "a", "type": "string", "value": "2", "more": true}\n', "split over several lines"),
    (b'{"key": "l", "type": "list", "value": ["x"], "more": true}\n', "before the last part"),
    (
        b'{"key": "l", "type": "list", "value": ["x"], "more": true}\n'
        b'{"key": "m", "type": "list", "value": ["x"]}\n',
        "line 2: the parts of a key",
    ),
    (b"*1\r\n$4\r\nPING\r\n*1\r\nrest", "byte 14: invalid command"),
    (b"*1\r\n$5\r\nMULTI\r\n", "byte 0: the file ends within a transaction"),
    (b"*1\r\n$4\r\nQUIT\r\n", "to skip it, resume with --offset 14"),
    (b"*2\r\n$6\r\nSELECT\r\n$2\r\n16\r\n", "SELECT must name a database from 0 to 15"),
]  # fmt: skip


@pytest.mark.parametrize(("data", "reason"), WRONG_FILES, ids=[reason for _, reason in WRONG_FILES])
def test_a_wrong_file_says_where_and_why(
    run: Run, tmp_path: Path, data: bytes, reason: str
) -> None:
    file = tmp_path / "wrong"
    file.write_bytes(data)
    result = run("import", str(file))
    assert result.exit_code == 1
    assert reason in result.stderr


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be"])
@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_import_accepts_common_encodings_and_line_endings(
    run: Run, cluster: FakeCluster, tmp_path: Path, encoding: str, end: str
) -> None:
    # Letters of which a half looks like a line feed.
    keys = ["\u0a05", "\u050a", "\u0a0a", "\U0001f600"]
    lines = [f'{{"key": "{key}", "type": "STRING", "value": "{key}"}}' for key in keys]
    text = end.join(["", lines[0], "  ", *lines[1:], "", ""])
    mark = b"\xfe\xff" if encoding == "utf-16-be" else b""
    file = tmp_path / "keys"
    file.write_bytes(mark + text.encode(encoding))
    result = run("import", str(file))
    assert (result.stdout, result.stderr) == ("imported 4 keys\n", "")
    wanted = {key.encode(): key.encode() for key in keys}
    assert {key: cluster.keys.get(key) for key in wanted} == wanted
    # From a line in the middle, as an import says that ended early.
    cluster.keys.clear()
    offset = file.read_bytes().index(lines[2].encode(encoding.removesuffix("-sig"))[-20:]) + 20
    offset += len(end.encode("utf-16-le" if "16" in encoding else "utf-8"))
    assert run("import", str(file), "--offset", str(offset)).stdout == "imported 1 key\n"
    assert set(cluster.keys) == {keys[3].encode()}


def test_import_accepts_an_empty_file_and_fails_on_a_missing_one(run: Run, tmp_path: Path) -> None:
    file = tmp_path / "keys"
    result = run("import", str(file))
    assert result.exit_code == 1
    assert "No such file" in result.stderr
    file.touch()
    assert run("import", str(file)).stdout == "imported 0 keys\n"
    assert run("import", "--offset", "5", stdin=b"").exit_code == 2


def test_an_interrupted_import_has_an_unknown_outcome(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "keys"
    run("export", str(file))

    def interrupt(*_: object) -> object:
        raise KeyboardInterrupt

    monkeypatch.setattr(Client, "converse", interrupt)
    result = run("import", str(file))
    assert result.exit_code == 5
    assert "interrupted" in result.stderr
    assert "--offset 0" in result.stderr
    result = run("import", "-", stdin=file.read_bytes())
    assert result.exit_code == 5
    assert "--offset" not in result.stderr
    assert "0 keys done; resume after the first 0 bytes (tail -c +1)" in result.stderr


@pytest.mark.parametrize("file", ["keys", "-"])
def test_an_import_interrupted_before_it_began_has_done_nothing(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, file: str
) -> None:
    def interrupt(*_: object, **__: object) -> object:
        raise KeyboardInterrupt

    (tmp_path / "keys").touch()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(importer.Importer, "__init__", interrupt)
    result = run("import", file, stdin=b"")
    assert (result.exit_code, result.stderr) == (1, "error: interrupted\nnothing was imported\n")


def test_an_interrupted_export_says_how_to_go_on(
    run: Run, cluster: FakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    scan = partial(run, "export", "--consistency", "key")
    monkeypatch.setattr(export, "_PAGE_KEYS", 1)
    real_page_done = export._Output.page_done

    def interrupt_behind_page_1(self: export._Output, cursor: int) -> None:
        real_page_done(self, cursor)
        raise KeyboardInterrupt

    monkeypatch.setattr(export._Output, "page_done", interrupt_behind_page_1)
    file = str(tmp_path / "keys.jsonl")
    result = scan(file)
    assert result.exit_code == 1
    assert result.stderr == "error: interrupted\nrun the same command to resume\n"
    result = scan(file, "--restart")
    assert "the same command without --restart to resume" in result.stderr
    result = scan()
    assert (result.exit_code, keys_of(result.stdout)) == (1, ["a"])
    assert result.stderr == "error: interrupted\nthe output is incomplete\n"
    monkeypatch.setattr(export._Output, "page_done", real_page_done)
    result = scan(file)
    assert (result.exit_code, result.stderr) == (0, "resuming after 1 key\n")


def test_an_offset_behind_the_end_is_wrong_usage(run: Run, tmp_path: Path) -> None:
    file = tmp_path / "keys"
    run("export", str(file))
    size = file.stat().st_size
    result = run("import", str(file), "--offset", str(size + 1))
    assert result.exit_code == 2
    assert f"FILE has {size} bytes" in result.stderr
    assert run("import", str(file), "--offset", str(size)).stdout == "imported 0 keys\n"


def test_a_pipe_may_be_named_as_a_file(run: Run, cluster: FakeCluster, tmp_path: Path) -> None:
    data = run("export").stdout.encode()
    cluster.keys.clear()
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    writer = threading.Thread(target=pipe.write_bytes, args=(data,))
    writer.start()
    result = run("import", str(pipe))
    writer.join()
    assert (result.stdout, len(cluster.keys)) == ("imported 3 keys\n", 3)
