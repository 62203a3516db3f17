"""Parsers and handlers of the data commands, one module per command family."""
