"""Types and rules shared by the server and the client.

``requests`` defines client requests, ``commands`` log entries, ``events`` applied changes,
``errors`` the exceptions and ``limits`` the limits. The package uses no I/O, clock or randomness
and imports no other part of coord, except that ``stopping`` keeps a released import path working.
"""
