"""Commands that run, configure, repair and restore one server."""
