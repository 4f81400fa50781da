"""A coordination service: a replicated tree of znodes for elections, locks and membership.

The path of a write::

    client bytes → protocol (request) → gateway (command) → forwarding → driver → raft (entry)
                 → store (result, changes) → gateway (events, reply) → protocol → client bytes

The main packages, lowest layer first. The contracts in ``.importlinter`` enforce the import order.

=============== =====================================================================
coord.model     requests, commands, paths, ACLs, errors and limits
coord.raft      the Raft state machine, without I/O
coord.health    rules that judge a cluster's health, without I/O
coord.protocol  codecs for the native and ZooKeeper protocols
coord.session   session heartbeats and expiry
coord.watch     watch registration and notification
coord.store     the log, the tree and snapshots, on LMDB or in memory
coord.node      one server: peer transport, Raft driver and client gateway
coord.server    client listeners, the HTTP API and the web UI
coord.config    settings from a file, the environment and flags
coord.app       assembles and runs a server process
coord.testing   an in-process cluster and a pytest plugin for testing applications
coord.cli       the ``coord`` command
=============== =====================================================================

The client library, ``coord_client``, imports only the version, the clocks, ``coord.model``,
``coord.protocol`` and ``coord.tls``. See ``docs/internals/architecture.md``.

PYTEST_DONT_REWRITE: without this marker, pytest warns if this package was imported before pytest
started.
"""

from __future__ import annotations

__version__ = "0.14.0"
