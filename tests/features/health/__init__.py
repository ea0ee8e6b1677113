"""The verdict on the health of a cluster: route, commands and metric."""
