"""Runs HTTP requests against the server, as an in-process client of its gateway."""
