"""ZooKeeper's four-letter words, which operators, dashboards and probes send to the client port.

The server replies in ZooKeeper 3.8's text format and closes the connection. ``responder`` checks
that a word is allowed and dispatches it. ``collect`` reads the server's state into the plain values
of ``info``. ``render`` and ``listings`` format those values, and can be tested without a server.
"""
