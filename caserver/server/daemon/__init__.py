"""One running server: build it from its settings, start, reload and stop it."""
