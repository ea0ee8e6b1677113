"""Takes over the CA of Consul from the file of ``consul snapshot save``. Nothing here reads a clock or draws a number.

* ``takeover``: which roots, keys and settings come along; begin there.
* ``access``: which tokens and policies come along. ``records``: parses Consul's ``state.bin``.
"""
