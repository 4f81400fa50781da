"""Snapshots, recovery of the tree after a crash, and disk space accounting."""
