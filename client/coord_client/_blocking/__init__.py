"""Private: how the blocking client runs the asyncio client on a thread of its own.

``loop_thread`` runs the event loop. ``callbacks``, ``greenlets``, ``config`` and ``work_threads``
keep the program's code off that loop. ``cancellation`` interrupts waiting calls, and ``ending``
stops the program's work and closes the client. The others have the classes that ``sync`` exports.
"""
