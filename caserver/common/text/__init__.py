"""Reads the text that people write, and quotes it safely."""
