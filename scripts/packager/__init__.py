"""Builds the packages of ``scripts/package``."""
