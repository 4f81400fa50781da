"""Drives Raft and the store: proposing, forwarding, applying and background maintenance."""
