"""Harnesses that several suites share."""
