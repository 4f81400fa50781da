"""Serves client connections. Typical requests take these paths::

    read:  socket → dispatch → lookup or job → reply
    write: socket → dispatch → Raft log → apply → watch events → reply

``gateway`` builds the components and manages connections, ``dispatch`` keeps each session's
requests in order, and ``results`` handles batches of applied entries.

A *job* is a generator that the scheduler advances one short step at a time. Entries may be applied
between two steps, so the tree can change wherever a job pauses.
"""
