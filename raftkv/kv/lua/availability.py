"""Finds out whether this process can run scripts."""

from __future__ import annotations

from importlib import import_module


def lua_problem() -> str:
    """Return why Lua cannot be loaded, or an empty string if it can."""
    try:
        import_module("lupa.lua51")
    except ImportError as error:
        return f"Lua is missing ({' '.join(str(error).split())})"
    return ""
