"""JSON text and paths, independent of the keyspace. Design: docs/internals/json.md.

`canonical` and `path_parser` run once, on the node that received a request. The other modules run
in handlers, on canonical text, so all their results, errors and limits are part of the log format.
"""
