"""ML-DSA (FIPS 204) in X.509 and TLS.

* ``parameters``: the names of the parameter sets. ``library``: whether this OpenSSL has ML-DSA and ML-KEM.
* ``trial``: the expired chains that test a program, and the possible verdicts.
"""
