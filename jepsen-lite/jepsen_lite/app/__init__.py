"""A user's program as the workload: ``jepsen-lite run --app``.

``reports`` turns the program's lines into a history, ``copies`` supervises its ``processes``,
``faults`` disturbs them, and ``run`` puts these together. The checker is ``checkers.exclusive``.
"""
