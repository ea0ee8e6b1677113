"""Builders of test data: states, certificates, tokens and files."""
