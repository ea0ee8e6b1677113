"""Reads what release 8dec811 stored, and converts it to cluster level 1. Only this package knows those formats.

* ``migration``: converts one server; begin there. ``files``: reads its journal, snapshot and exports.
* ``states``: converts a stored state. ``replay``: applies the old commands after it.
"""
