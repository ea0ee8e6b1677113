"""The trial of ``scripts/revocation``."""
