"""Matches applied changes to watches. Performs no I/O and imports only ``coord.model``.

``registry`` holds a server's watches, ``standing`` ZooKeeper's persistent watches and ``kinds`` its
watcher types. ``replay`` matches past changes for a resuming stream. ``notify`` groups events into
bounded messages and schedules bookmarks. Watches belong to a connection, so they are neither
replicated nor durable.
"""
