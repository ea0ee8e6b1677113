"""The stored form of a cluster secret: one line, which is either the secret itself, or ``sealed:KEY_ID:BASE64``.

``BASE64`` is the output of the seal command, which may be binary. A colon is no part of base64, so no release takes a sealed
line for a secret. The key ID is public. It tells secrets apart without the key service, and proves that opening gave the right one.
"""

from __future__ import annotations

import base64
import binascii
import re

from caserver.common.text.fields import Secret
from caserver.server.keys.keyring import Keyring, decode_secret

_PREFIX = "sealed:"
_SEALED = re.compile(rf"{_PREFIX}([0-9a-f]{{16}}):([A-Za-z0-9+/]+=*)")
_DAMAGED = "the sealed secret is damaged; copy its whole line again, without line breaks"


def is_sealed(line: Secret) -> bool:
    """Return whether a line is meant as a sealed secret."""
    return line.reveal().startswith(_PREFIX)


def key_id(line: Secret) -> str:
    """Return the ID of the secret in a line of either form; ValueError without its value if the line is invalid."""
    return _parts(line)[0] if is_sealed(line) else Keyring([decode_secret(line.reveal())]).key_ids[0]


def sealed_line(secret: Secret, output: bytes) -> Secret:
    """Return the line for the output of the seal command."""
    return Secret(f"{_PREFIX}{key_id(secret)}:{base64.b64encode(output).decode()}")


def sealed_bytes(line: Secret) -> bytes:
    """Return the input for the open command."""
    return _parts(line)[1]


def _parts(line: Secret) -> tuple[str, bytes]:
    found = _SEALED.fullmatch(line.reveal())
    if found is None:
        raise ValueError(_DAMAGED)
    try:
        return found[1], base64.b64decode(found[2], validate=True)
    except binascii.Error:
        raise ValueError(_DAMAGED) from None
