"""The agent on a machine that joins with a JWT of its platform: the source of the JWT, the login, and the departure."""

from pathlib import Path

JWTSource = Path | tuple[str, ...]  # a file, or a command
