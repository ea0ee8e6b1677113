"""``caserver keygen``: print a new cluster secret."""

from __future__ import annotations

from collections.abc import Mapping

from caserver.cli.files.seal_commands import sealing_of
from caserver.cli.files.secret_files import to_stored
from caserver.cli.frame.flags import Parsed
from caserver.cli.printers.output import say
from caserver.common.environment import SystemEntropy
from caserver.common.text.fields import Secret
from caserver.server.keys.keyring import generate_secret


def keygen(parsed: Parsed, _: Mapping[str, str]) -> None:
    """Print a new secret, which is sealed if the flags name the commands for that."""
    (line,) = to_stored([Secret(generate_secret(SystemEntropy()))], sealing_of(parsed), "No secret was made")
    say(line.reveal())
