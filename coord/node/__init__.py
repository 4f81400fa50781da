"""One running server: client request handling, consensus and the store, joined together.

A write passes through the package in this order::

    request → gateway → core.forwarding → core.driver → Raft log
    reply   ← gateway ← core.applier    ← committed and locally durable entries

``peers`` connects the servers to each other, ``core`` drives Raft and the store, and ``gateway``
serves client connections. ``admin`` serves operators, and ``view`` reads the tree for them and for
HTTP. ``scheduler`` shares the event loop, and ``node`` builds these components. ``ports`` defines
the clock, event loop, transport and host that ``coord.app`` or the simulator supplies.
"""
