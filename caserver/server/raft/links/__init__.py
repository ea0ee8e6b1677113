"""Connections to the other servers.

* ``streams``: dials, accepts and limits the connections, with mutual TLS. ``frames``: cuts their bytes into messages.
"""
