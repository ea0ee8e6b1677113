"""Every decision of a client about its roots and leaves, as pure functions. ``step.py`` is the place to begin."""
