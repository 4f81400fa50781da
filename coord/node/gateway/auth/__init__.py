"""Authenticates connections, checks their roles and writes the audit log."""
