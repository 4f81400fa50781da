"""High availability for other programs: registration, DNS, templates, failover and schedules.

The agent uses the client and none of the server's packages. Importing this package loads none of
the ``agent`` extra's dependencies, so that ``coord lock`` and ``coord elect`` work without them.
"""
