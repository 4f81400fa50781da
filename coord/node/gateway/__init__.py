"""Serves client connections. A request takes this path::

    socket → dispatch → read, job, or write window → log → apply → events → replies

``gateway`` builds the parts and manages connections, ``dispatch`` keeps each session's order, and
``results`` handles applied batches. The subpackages serve the kinds of requests.

A *job* is a generator that the scheduler advances one short step at a time. Entries may be applied
between two steps, so the tree can change wherever a job pauses.
"""
