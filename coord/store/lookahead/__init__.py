"""Computes the results of short log entries while a long one ahead of them is being applied."""
