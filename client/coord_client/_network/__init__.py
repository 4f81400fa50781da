"""Private: how a client finds its servers and stays connected to them.

``resolver`` looks up hosts, ``transport`` connects to them, and ``kerberos`` gets login tokens.
``survey`` asks the hosts for their cluster, and ``cluster_choice`` decides between the answers.
``liveness`` times heartbeats and detects failures.
"""
