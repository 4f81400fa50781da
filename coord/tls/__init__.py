"""TLS for servers and clients, on the standard ``ssl`` module.

``files`` builds contexts, ``stream`` encrypts a connection, ``acceptor`` serves a listener and
``failures`` explains failed handshakes. ``certificates``, ``revocation`` and ``authority`` need the
``cryptography`` package, so the client library does not import them. May import: ``coord.model``.
"""
