"""Converts the data of other programs into a state: snapshots of Consul, and the files of the first release.

* ``consul/``: the CA, tokens and policies from ``consul snapshot save``.
* ``first_release/``: the data directory, exports and backups of release 8dec811.
"""
