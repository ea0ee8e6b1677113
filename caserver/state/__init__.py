"""The replicated state, its commands, and the pure function that applies them."""
