"""Accepts client connections, detects their protocol and connects them to the gateway."""
