"""Client connections over TCP, TLS and WebSocket."""
