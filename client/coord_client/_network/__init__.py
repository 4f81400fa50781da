"""Private: how a client finds its servers and connects to them.

``resolver`` looks up hosts, ``transport`` connects to them, and ``kerberos`` gets login tokens.
``survey`` asks the hosts for their cluster, and ``cluster_choice`` decides between the answers.
``hosts`` orders the hosts, and ``retry`` spaces the attempts.
"""
