"""The commands for stored data: backups, data directories and audit trails."""
