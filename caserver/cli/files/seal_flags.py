"""The flags ``-seal-with`` and ``-open-with`` of the commands that make a secret."""

from __future__ import annotations

from caserver.cli.frame.flags import Flag, Kind

SEAL_FLAGS = (
    Flag(
        "seal-with",
        "Store the cluster secret only as this command prints it. It reads the secret from standard input, and runs "
        "without a shell. See `caserver help sealed-secret`.",
        placeholder="command",
        kind=Kind.COMMAND,
    ),
    Flag(
        "open-with",
        "Command that reads the output of -seal-with from standard input, and prints the secret.",
        placeholder="command",
        kind=Kind.COMMAND,
    ),
)
