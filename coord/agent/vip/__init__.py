"""A virtual IP address that follows leadership. Linux only."""
