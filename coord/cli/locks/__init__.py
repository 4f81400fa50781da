"""``coord lock`` and ``coord elect``: run a job while a lock is held."""
