"""Translate keepalived.conf into the agent's configuration."""
