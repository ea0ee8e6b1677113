"""Revocations, denied services, and the removals that no restore undoes."""
