"""Serves administrative requests: status, membership, accounts and history."""
