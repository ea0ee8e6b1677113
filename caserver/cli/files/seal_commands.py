"""Turns the flags ``-seal-with`` and ``-open-with`` into commands, and those into settings."""

from __future__ import annotations

import shlex

from caserver.cli.files.seal_flags import SEAL_FLAGS
from caserver.cli.frame.failures import worded
from caserver.cli.frame.flags import Parsed, UsageError
from caserver.cli.printers.output import complain
from caserver.common.settings.document import hcl_string
from caserver.common.text.values import Misread
from caserver.server.config.seal_settings import CHECK_INTERVAL, TIMEOUT, command_of
from caserver.server.keys.sealed_secret.sealing import Sealing

_SETTINGS = """
# The file cluster_secret is sealed: see `caserver help sealed-secret`.
cluster_secret_seal {{
{lines}}}
"""


def sealing_of(parsed: Parsed) -> Sealing | None:
    """Return the commands in the flags; None without them. UsageError."""
    if not any(each.name in parsed.given for each in SEAL_FLAGS):
        return None
    return Sealing(command_in(parsed, "seal-with"), command_in(parsed, "open-with"), TIMEOUT, CHECK_INTERVAL)


def command_in(
    parsed: Parsed, name: str, remedy: str = "give both -seal-with and -open-with, or neither"
) -> tuple[str, ...]:
    """Return the words of the command in a flag; UsageError."""
    try:
        words = command_of(parsed.text(name), lambda text: complain(f"Warning: -{name}: {text}"))
    except Misread as exc:
        raise UsageError(f"-{name}: {worded(exc)}") from None
    if not words:  # an unset variable must not store the secret plain
        raise UsageError(f"-{name} has no command; {remedy}")
    return words


def settings_text(sealing: Sealing | None) -> str:
    """Return the block for agent.hcl; empty without commands."""
    if sealing is None:
        return ""
    values = {"seal_with": shlex.join(sealing.seal_with), "open_with": shlex.join(sealing.open_with)}
    values |= {"timeout": f"{sealing.timeout:.10g}s"} if sealing.timeout != TIMEOUT else {}
    values |= {"check_interval": f"{sealing.check_interval:.10g}s"} if sealing.check_interval != CHECK_INTERVAL else {}
    return _SETTINGS.format(lines="".join(f"  {key} = {hcl_string(each)}\n" for key, each in values.items()))
