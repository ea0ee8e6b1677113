"""Pure functions that answer questions about a state. ``machine`` never uses them, so a release may change the answers."""
