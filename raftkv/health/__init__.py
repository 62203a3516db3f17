"""The one judge of a cluster's health, for the command line, the live page and the lab. No I/O.

Each of them collects `facts.Facts` in its own way, and shows what `verdict.judge` returns.
"""
