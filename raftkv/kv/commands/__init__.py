"""Parsers and handlers of the data commands, one module per command family.

Each command has two functions:

* The parser turns a request into a command tuple, `(opcode, *operands)`. It runs once, on the node
  that received the request (see `catalog.arguments`). Its docstring gives the syntax.
* The handler executes that tuple on every node. Its docstring lists the operands, whose order and
  meaning are part of the log format. Its `Operation` declares its keys, cost and events.

A handler validates the whole command first, then changes the keyspace under one new revision and
returns the result. If it raises `CommandError`, nothing has changed. Handlers turn relative times
into deadlines, using the log time of the batch. One that replaces a value and its TTL releases the
key from its lease; one that changes a value keeps the lease.

Redis reports some argument errors only after it has looked up the key. The parser passes such an
error on as an "error text" operand, and the handler raises it at the same point as Redis.
"""
