"""``coord bench``: a load generator and its report."""
