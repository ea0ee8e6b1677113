"""Snapshots, automatic backups and restores."""
