"""The rules that judge a cluster's health, shared by the server, the CLI and the Helm chart.

- ``foreign``, ``lag``, ``meters``, ``refusals`` and ``server_network`` hold what a server observes.
- ``status_views`` reads the servers' status replies.
- ``reports`` declares what servers send to ``coord doctor`` and ``coord top``, and ``ranking``
  chooses the clients that ``coord top`` lists.
- ``caught_up``, ``speeds`` and ``voter_tests`` judge single servers and their links.
- ``diagnosis`` judges the whole cluster and gives advice. Its parts are ``serving``,
  ``not_serving`` and ``links``, and ``findings`` declares its result.
- ``stopping`` and ``status_wait`` decide when a server may be stopped and when a wait is over.

The package uses no I/O, clock or randomness, and imports only ``coord.model``.
"""
