"""The limits of documents and paths, and their errors."""

from __future__ import annotations

from typing import Final

# Limit: size of a document, and of all JSON in one request. Parsing this much blocks a node for
# seconds and cannot be stopped, so a higher `limits.value_bytes_max` does not raise it.
DOCUMENT_BYTES_MAX: Final = 32 * 1024 * 1024
# Limit: nested arrays and objects. This bounds every recursion in the package.
DEPTH_MAX: Final = 128
# Limit: values that one step of a path may match.
MATCHES_MAX: Final = 250_000
# Limit: work of one command on one document; see `Outline.visit`.
VISITS_MAX: Final = 2_000_000
# Limit: text that one command may copy into its reply.
REPLY_BYTES_MAX: Final = 64 * 1024 * 1024
# Limits: length of a path, and of all paths in one request.
PATH_BYTES_MAX: Final = 16 * 1024
PATHS_BYTES_MAX: Final = 1024 * 1024
# Limit: nested filters, parentheses and negations.
FILTER_DEPTH_MAX: Final = 16

# The most text that one call into C may parse; about 10 ms at worst. A node cannot tell its peers
# that it is busy during such a call. No result depends on this size.
WINDOW_BYTES: Final = 64 * 1024

TOO_LARGE: Final = "ERR JSON exceeds maximum allowed size (limits.value_bytes_max, at most 32 MiB)"
TOO_DEEP: Final = f"ERR JSON is nested more than {DEPTH_MAX} levels deep"
TOO_MANY_MATCHES: Final = f"ERR the command matches more than {MATCHES_MAX} JSON values"
TOO_MANY_VISITS: Final = f"ERR the command examines more than {VISITS_MAX} JSON values"
REPLY_TOO_LARGE: Final = "ERR the reply would have more than 64 MiB of JSON"
PATH_TOO_LONG: Final = "ERR a JSON path exceeds 16 KiB, or all paths of the request exceed 1 MiB"
