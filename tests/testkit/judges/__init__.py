"""Checks of a result that do not rely on the code under test."""
