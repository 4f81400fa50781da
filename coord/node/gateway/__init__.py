"""Serves client connections. A request takes this path::

    socket → dispatch → read, job, or write window → log → apply → events → replies

``gateway`` builds the parts and manages connections, ``dispatch`` keeps each session's order, and
``results`` handles applied batches. The subpackages serve the kinds of requests.
"""
