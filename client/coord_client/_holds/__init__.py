"""Private: ties the work of a program to the locks and other holds that protect it.

``work`` decides when a hold may end, and ``executors`` finds what still runs on other threads.
``cache_waits`` waits for local copies to be current. ``guards`` times out a pending write if its
hold is lost during an outage. ``shutdown`` and ``processes`` stop the work when the process ends.
"""
