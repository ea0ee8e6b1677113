"""The commands about the servers of a running cluster."""
