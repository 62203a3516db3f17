"""Click's test runner, with separate stdout and stderr in every version of Click."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from typing import Any

from click.testing import CliRunner, Result

from raftkv.cli.main import command

# Click 8.1 mixes stdout and stderr by default; later versions have no such option.
_APART = {"mix_stderr": False} if "mix_stderr" in inspect.signature(CliRunner).parameters else {}


def run_command(words: Sequence[str], **options: Any) -> Result:
    """Run `raftkv` with these arguments in this process; the options are those of `invoke`."""
    return CliRunner(**_APART).invoke(command, list(words), **options)


Run = Callable[..., Result]
