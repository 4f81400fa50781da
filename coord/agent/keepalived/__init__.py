"""Translate keepalived.conf into the agent's file."""
