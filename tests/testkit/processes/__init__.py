"""Real processes of caserver, and the hosts and networks that they run on."""
