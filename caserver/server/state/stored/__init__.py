"""Declares everything that servers replicate: the state (``model``), its ``commands``, and their ``results``."""
