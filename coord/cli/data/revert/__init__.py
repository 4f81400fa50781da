"""``coord revert``: read the history, plan the writes, show them and apply them."""
