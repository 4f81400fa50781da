"""Serves reads from the applied tree."""
