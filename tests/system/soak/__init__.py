"""Runs a real cluster for a long time, and looks for lost writes and leaks (``make soak``)."""
