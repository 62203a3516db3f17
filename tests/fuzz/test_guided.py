"""The script for coverage-guided fuzzing: what it says where it cannot run, and a short run."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.support.fuzz import guided
from tests.support.fuzz.targets import TARGETS


def test_fuzzing_is_skipped_with_a_message_without_atheris(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(sys.modules, "atheris", None)
    assert guided.main(["identity"]) == guided.SKIPPED
    assert "skipped: atheris is not installed" in capsys.readouterr().out


def test_an_unknown_target_is_a_usage_error(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        guided.main(["identities"])
    assert ended.value.code == 2
    assert "identity" in capsys.readouterr().err


def test_the_list_names_every_target(capsys: pytest.CaptureFixture[str]) -> None:
    assert guided.main(["list"]) == 0
    assert capsys.readouterr().out.splitlines() == list(TARGETS)


@pytest.mark.long
def test_one_second_of_fuzzing_passes(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    pytest.importorskip("atheris", reason="atheris is not installed")
    code = guided.main(["identity", "--seconds", "1", "--seed", "1", "--output", str(tmp_path)])
    assert code == 0, capsys.readouterr().out
    assert "identity: " in capsys.readouterr().out
