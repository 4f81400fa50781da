"""The server side of ZooKeeper's protocol: Jute encoding, requests and replies."""
