"""Private: the asyncio client's operations, whose public names ``coord_client`` exports.

``opening`` creates the ``client``. ``transaction``, ``watches`` and ``admin`` have the objects that
it returns, and ``puts``, ``subtree`` and ``updating`` the operations that take several requests.
"""
