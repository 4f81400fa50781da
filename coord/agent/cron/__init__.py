"""Execute each run of a scheduled command on at most one host, and record the results."""
