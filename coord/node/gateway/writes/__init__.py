"""Checks, encodes and proposes writes, and answers them once they are applied."""
