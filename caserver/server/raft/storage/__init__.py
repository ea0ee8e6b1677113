"""The files of a data directory, and the recovery of a stopped cluster."""
