"""How servers know each other: their addresses, releases and membership. Their certificates come from ``keys``.

* ``membership``: refuses a removed server, and one of another cluster or generation.
* ``addresses``: which address of a peer is tried first.
  ``releases``: the release and highest level that a server announces.
"""
