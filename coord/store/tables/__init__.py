"""The tables of the replicated state: schema, record formats, digest and write-behind cache."""
