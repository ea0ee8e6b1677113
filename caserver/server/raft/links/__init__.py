"""Connections to the other servers."""
