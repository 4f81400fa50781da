"""The state machine: applies committed entries, with the same result on every replica."""
