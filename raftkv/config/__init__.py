"""Node settings: their schema, and the reading and writing of config files."""
