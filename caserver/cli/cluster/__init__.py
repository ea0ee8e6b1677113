"""The commands about the servers of a running cluster.

* ``operator``: lists, adds and removes servers, and transfers leadership. ``nodes``: ``members`` and ``info``.
* ``upgrade``: shows and finishes an upgrade.
  ``keyring``: shows the keys of the cluster secret, and saves the CA of HTTPS.
"""
