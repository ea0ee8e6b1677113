"""Reads the identity of a machine from its JWT, and checks the auth methods and binding rules for machines.

* ``principals``: whom a verified JWT names, and whether a bar refuses it.
* ``checks``: what an auth method with a ``MachineClaim`` and its rules must fulfil.
"""
