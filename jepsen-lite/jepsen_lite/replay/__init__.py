"""A reference model of coord that replays the committed log and computes the expected replies.

The ``order`` checker and the simulator both use it. It imports nothing from coord, so that it
cannot inherit a bug from the code that it checks.
"""
