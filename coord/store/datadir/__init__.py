"""The data directory: opening, locking, verifying, repairing and restoring it."""
