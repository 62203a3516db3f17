"""Parsers and handlers of EVAL, SCRIPT and FUNCTION; `kv.lua` runs the scripts."""
