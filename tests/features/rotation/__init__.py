"""Changes of the root, as operators see them."""
