"""The durable Raft log: record formats, the redo file and the group-commit writers."""
