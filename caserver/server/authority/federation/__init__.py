"""Partners: adds and removes them, and keeps their bundles current.

* ``partners``: the checks when a partner is added, changed or removed.
* ``refresh``: fetches bundles again, and keeps the last good one.
  ``endpoints``: one fetch from a SPIFFE bundle endpoint.
* ``offers``: the signed exchange with another caserver. ``sequence``: keeps ``spiffe_sequence`` rising after a restore.
"""
