"""The faults, each of which can be injected, verified and healed.

``fault`` defines the interface, ``targets`` selects the nodes, and ``schedule`` injects the faults
during a run.
"""
