"""The way from a command to the servers."""
