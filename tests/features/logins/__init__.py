"""Logins by auth methods and binding rules."""
