"""The safe way to ML-DSA. A cross-signature does not help a program that lacks the algorithm, so a trial asks the mesh first.

* ``trials``: leads a change through its trial; begin there. ``chains``: makes the certificates.
* ``findings``: judges the reports of the holders. ``libraries``: asks whether the OpenSSL of each server has ML-DSA.
* ``rules``: which changes need a trial, and which are refused.
"""
