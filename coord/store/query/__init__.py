"""Read-only access to the applied tree and its history."""
