"""The ``coord`` command.

``root.py`` lists the commands and imports each one only when it runs, to keep startup fast.
Commands use ``coord_client`` to reach a cluster; only ``serve`` builds a server.
"""
