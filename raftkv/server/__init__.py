"""The client-facing Redis protocol server: connections, commands, routing and forwarding."""
