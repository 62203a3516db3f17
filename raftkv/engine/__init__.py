"""Raft consensus as a pure step function, built on PySyncObj. See docs/internals/engine.md."""
