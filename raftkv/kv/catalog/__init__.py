"""The command table: names, opcodes, syntax, key positions and cluster versions."""
