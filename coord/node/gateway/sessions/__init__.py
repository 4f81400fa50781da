"""Opens sessions, reports their heartbeats and expires them."""
