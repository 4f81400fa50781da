"""The web UI: its static files and its event stream."""
