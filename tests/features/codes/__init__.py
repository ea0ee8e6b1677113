"""Errors, steps and warnings carry codes, so no program reads a sentence."""
