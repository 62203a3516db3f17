"""Checks that a test fails when the rule that it guards is removed."""

from __future__ import annotations

from collections.abc import Callable

import pytest


def assert_catches(test: Callable[[], object], owner: object, name: str, bug: object) -> None:
    """Assert that `test` passes, and that it fails with `owner.name` replaced by `bug`."""
    test()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, name, bug)
        with pytest.raises((AssertionError, pytest.fail.Exception)):
            test()
