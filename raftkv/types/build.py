"""Which build of the package runs; see docs/internals/compiled.md."""

from __future__ import annotations

from typing import Final


def _is_compiled() -> bool:
    return not hasattr(_is_compiled, "__code__")


IS_COMPILED: Final = _is_compiled()
BUILD: Final = "compiled" if IS_COMPILED else "pure"
