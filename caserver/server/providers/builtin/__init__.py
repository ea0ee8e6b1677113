"""The built-in provider, ``consul`` in a configuration: the root's key is sealed in the state, and signs leaves here."""
