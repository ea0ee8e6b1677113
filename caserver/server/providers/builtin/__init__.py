"""The built-in provider, ``consul`` in a configuration: the root's key is sealed in the state, and signs leaves here.

* ``provider``: creates roots, cross-signs, and signs leaves. ``factory``: reads ``PrivateKey`` and ``RootCert``.
"""
