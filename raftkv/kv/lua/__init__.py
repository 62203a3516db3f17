"""Runs Lua scripts: the sandbox, the libraries that Redis adds to Lua 5.1, and dry runs."""
