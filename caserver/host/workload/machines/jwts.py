"""Gets a JWT from the file or the command in the settings. No message shows the JWT."""

from __future__ import annotations

from pathlib import Path

from caserver.client.client import ClientError
from caserver.common.command_output import NoOutput, run
from caserver.common.text.given_jwt import read_jwt
from caserver.common.text.text_files import Unreadable, decode, read_text
from caserver.host.workload.machines import JWTSource

_TIMEOUT = 20.0  # seconds for the command


def jwt_of(source: JWTSource) -> str:
    """Return the present JWT; ClientError. The text may be JSON around one JWT, as clouds answer."""
    text, origin = (
        (_file(source), str(source)) if isinstance(source, Path) else (_command(source), "the output of jwt_command")
    )
    given = read_jwt(text, origin)
    if given.problem:
        raise ClientError(given.problem, given.remedy)
    return given.token


def _file(path: Path) -> str:
    try:
        return read_text(path, may_be_empty=True)
    except Unreadable as exc:
        raise ClientError(f"jwt_file: {exc.problem}", exc.remedy) from exc


def _command(command: tuple[str, ...]) -> str:
    try:
        return decode(run(command, b"", timeout=_TIMEOUT))
    except (NoOutput, OSError) as exc:
        said = f"; it said: {exc.said}" if isinstance(exc, NoOutput) and exc.said else ""
        raise ClientError(
            f"jwt_command ({command[0]}) {exc}{said}", "correct the command; the agent tries again"
        ) from None
