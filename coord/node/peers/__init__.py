"""Communication between servers: handshake, messages, TCP transport and cluster bootstrap."""
