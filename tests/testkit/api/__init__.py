"""A server in the process of the test, and requests to its HTTP API, by feature."""
