"""Blocking commands such as BLPOP and XREAD BLOCK."""
