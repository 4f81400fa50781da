"""Key-value engines (LMDB and in-memory), direct I/O and the background worker thread."""
