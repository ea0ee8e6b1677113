"""A machine that joins with a JWT of its platform: where it gets the JWT, how it joins, and how it leaves."""

from pathlib import Path

JWTSource = Path | tuple[str, ...]  # a file, or a command
