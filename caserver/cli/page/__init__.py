"""``caserver ui``: the page on a local port."""
