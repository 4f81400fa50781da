"""``coord doctor`` and ``coord top``: checks and live statistics over all servers."""
