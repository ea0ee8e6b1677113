"""A mesh of real programs that moves to ML-DSA."""
