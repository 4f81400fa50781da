"""``coord mirror``: copy a directory to a subtree, or a subtree to a directory."""
