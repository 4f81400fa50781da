"""``coord import`` and ``coord export``: moving data from and to ZooKeeper."""
