"""The CA configuration: reads it from a request or a file, checks it, and compares two of them."""
