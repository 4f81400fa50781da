"""Reads the tree and its history for the handlers of HTTP, admin requests and four-letter words.

Handlers have no ``TreeReader``. They get a ``View`` from ``views.Views``, and it returns only what
its caller may see. The other modules implement the view's queries with ``checks.Checks``, and must
check whatever they return. Handlers may not import them.
"""
