"""Reads the identity of a machine from its JWT, and checks the auth methods and binding rules for machines."""
