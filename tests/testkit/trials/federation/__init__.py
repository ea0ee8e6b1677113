"""Envoy and py-spiffe in two federated clusters, through rotations, a cut link and a revocation."""
