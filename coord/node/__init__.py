"""One running server: client request handling, consensus and the store, joined together.

A write passes through the package in this order::

    request → gateway → core.forwarding → core.driver → Raft log
    reply   ← gateway ← core.applier    ← committed and locally durable entries

``peers`` connects the servers to each other, ``core`` drives Raft and the store, and ``gateway``
serves client connections. ``node`` builds these components. ``ports`` defines the clock, scheduler
and transport that ``coord.app`` or the simulator supplies.
"""
