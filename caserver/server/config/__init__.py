"""Files, environment and flags become the settings of one server."""
