"""Node settings: schema, validation and loading."""
