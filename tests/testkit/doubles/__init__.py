"""Fakes that behave, in place of a log, a disk, a provider or a server."""
