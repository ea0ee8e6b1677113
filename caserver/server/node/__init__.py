"""The work of every server for its clients: leaf cache, the way to the leader, backups."""
