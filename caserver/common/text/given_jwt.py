"""Finds the JWT in a file or in the output of a command. Platforms print it bare, in JSON, or behind "Bearer".

This is for the sender of a JWT. A verifier takes only the bare token, so that it checks exactly what its caller has.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field

TOKEN_MAX = 16 * 1024  # characters of a JWT
COMPACT = re.compile(r"([\w-]+)\.([\w-]+)\.([\w-]+)", re.ASCII)
_IN_TEXT = re.compile(r"eyJ[\w-]+\.[\w-]+\.[\w-]+", re.ASCII)
_OBJECT = re.compile("e[wy]")  # base64 of "{" before a quote or a blank
_OPAQUE = re.compile(r"""[^\s"']+""")


@dataclass(frozen=True, slots=True)
class GivenJWT:
    """A token to send, and why it is probably refused. ``problem`` shows no part of the text."""

    token: str = field(repr=False)  # the whole text unless it has exactly one JWT
    problem: str = ""
    remedy: str = ""


def read_jwt(text: str, origin: str, *, is_foreign: bool = False) -> GivenJWT:
    """Return the JWT in a text; ``origin`` names the text in messages.

    ``is_foreign`` is for Vault and Kubernetes, which also know other tokens: any single word stays, whatever its length.
    """
    text = text.strip()
    is_bare = _OPAQUE.fullmatch(text) if is_foreign else _is_bare(text)
    found = {text} if is_bare else set(_IN_TEXT.findall(text))
    if len(found) != 1:
        content = "several JWTs" if found else "no JWT" if text else "nothing"
        return GivenJWT(text, f"{origin} has {content}", 'it must have one JWT, which begins with "eyJ", on one line')
    token = found.pop()
    if len(token) > TOKEN_MAX and not is_foreign:
        problem = f"the JWT in {origin} has {len(token)} characters, and the limit is {TOKEN_MAX}"
        return GivenJWT(token, problem, "request fewer claims")
    return GivenJWT(token)


def _is_bare(text: str) -> bool:
    """Return whether a text has the form of a JWT, and is not a JWT behind a prefix such as ``token-``."""
    return bool(COMPACT.fullmatch(text) and (_OBJECT.match(text) or not _IN_TEXT.search(text)))
