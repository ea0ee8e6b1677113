"""ML-DSA (FIPS 204) in X.509 and TLS: its parameter sets, the trial of a mesh, and the abilities of a TLS library."""
