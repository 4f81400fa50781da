"""Translates a ZooKeeper server's configuration into coord's. The caller reads the files."""
