"""Parts of a server, or a whole cluster, in the process of the test."""
