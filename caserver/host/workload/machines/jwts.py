"""Gets a JWT from the file or the command in the settings. No message shows the JWT."""

from __future__ import annotations

import re
from pathlib import Path

from caserver.client.client import ClientError
from caserver.common.command_output import NoOutput, run
from caserver.common.text.text_files import Unreadable, read_text
from caserver.host.workload.machines import JWTSource
from caserver.pki.jws import TOKEN_MAX

_JWT = re.compile(r"eyJ[\w-]+\.[\w-]+\.[\w-]+", re.ASCII)
_TIMEOUT = 20.0  # seconds for the command


def jwt_of(source: JWTSource) -> str:
    """Return the present JWT; ClientError. The text may be JSON around one JWT, as clouds answer."""
    text, origin = (
        (_file(source), str(source)) if isinstance(source, Path) else (_command(source), "the output of jwt_command")
    )
    found: set[str] = set(_JWT.findall(text))
    if len(found) != 1:
        problem = "several JWTs" if found else "no JWT" if text.strip() else "nothing"
        raise ClientError(f"{origin} has {problem}", 'it must have one JWT, which begins with "eyJ", on one line')
    if len(jwt := found.pop()) > TOKEN_MAX:
        raise ClientError(
            f"the JWT in {origin} has {len(jwt)} characters, and the limit is {TOKEN_MAX}", "request fewer claims"
        )
    return jwt


def _file(path: Path) -> str:
    try:
        return read_text(path, may_be_empty=True)
    except Unreadable as exc:
        raise ClientError(f"jwt_file: {exc.problem}", exc.remedy) from exc


def _command(command: tuple[str, ...]) -> str:
    try:
        return run(command, b"", timeout=_TIMEOUT).decode(errors="replace")
    except (NoOutput, OSError) as exc:
        said = f"; it said: {exc.said}" if isinstance(exc, NoOutput) and exc.said else ""
        raise ClientError(
            f"jwt_command ({command[0]}) {exc}{said}", "correct the command; the agent tries again"
        ) from None
