"""Parts of the client library in the process of the test."""
