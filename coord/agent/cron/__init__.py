"""Execute scheduled commands and record the results. Each run starts on at most one host, unless
the job's history is rewound or deleted."""
