"""Private: ties the work of a program to the locks and other holds that protect it.

``work`` decides when a hold may end, and ``executors`` finds what still runs on other threads.
``cache_waits`` delays a grant until local copies are current. ``guards`` ends the wait of a write
whose hold is lost.
"""
