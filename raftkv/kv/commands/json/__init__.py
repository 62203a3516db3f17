"""The JSON type and its commands, with the replies of Redis 8.

A path operand is a packed `kv.json.paths.Path`, and a value is canonical text. The "limit" operand
is the largest size that the document may reach. With a JSONPath, a command replies with one result
for each match, and nil for a match of the wrong type. With a legacy path, a read replies for the
first match, and a write for the last one that it changed.
"""
