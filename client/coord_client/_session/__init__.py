"""Private: a client's session, and the requests that it sends.

``session`` has the protocol state machine, which ``connection`` drives with asyncio. ``operations``
tracks pending requests, ``credentials`` logins, and ``liveness`` heartbeats.
"""
