"""Machines that join with a JWT of their platform, and bars."""
