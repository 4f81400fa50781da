"""Sends replies and watch events in order, and runs the jobs that produce replies."""
