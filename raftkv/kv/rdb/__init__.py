"""Redis' RDB serialization format, for DUMP, RESTORE and imports."""
