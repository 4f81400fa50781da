"""Reads the tree and its history for the handlers of HTTP, admin requests and four-letter words.

Handlers have no ``TreeReader``. They get a ``View`` from ``views``, the only module of this package
that they may import. A ``View`` must return only what the requesting client may see, so the modules
that implement its queries must check permissions, for example with ``checks.Checks``.
"""
