"""What ``Scheduler`` and ``coord cron`` share: due times, the history, and the claim of a run."""
