"""Issuing leaves: checks, limits, the ledger and denied services."""
