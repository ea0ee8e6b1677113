"""The agent on a machine that joins with a JWT of its platform: the source of the JWT, the login, and the departure.

* ``jwts``: gets the JWT from a file or a command. ``login``: joins again when the servers do not know the key.
* ``departure``: recognizes a shutdown of the machine, so that rotations do not wait for it.
"""

from pathlib import Path

JWTSource = Path | tuple[str, ...]  # a file, or a command
