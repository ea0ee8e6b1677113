"""Tools for developers: a local cluster, and pictures of the page."""
