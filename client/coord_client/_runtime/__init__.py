"""Private: adapts the client to its process's threads, forks, event loops, logging and uWSGI.

The package imports no other part of the client.
"""
