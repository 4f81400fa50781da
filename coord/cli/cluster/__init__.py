"""Commands that inspect a cluster and change its membership."""
