"""Execute each run of a scheduled command on the host that claims it, and record the results."""
