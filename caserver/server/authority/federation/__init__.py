"""Partners: adds and removes them, and keeps their bundles current."""
