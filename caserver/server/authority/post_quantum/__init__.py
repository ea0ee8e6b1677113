"""The safe way to ML-DSA. A cross-signature does not help a program that lacks the algorithm, so a trial asks the mesh first.

``trials`` leads a change through its trial. ``chains`` makes the certificates, ``findings`` judges the reports of the
holders, ``libraries`` asks the servers, and ``rules`` has the checks that need only the state.
"""
