"""A secret as the state stores it: encrypted, behind the ID of the key that has sealed it.

A value is sealed for a purpose, the associated data of its encryption. It opens only for that purpose, so one secret
cannot be put in the place of another one.
"""

from __future__ import annotations

import re
from typing import NewType

from caserver.errors import Corrupt

KEY_ID_BYTES = 8
NONCE_BYTES = 12
Sealed = NewType("Sealed", bytes)

HMAC_KEY_PURPOSE = "acl/hmac-key"  # the key for token hashes
PENDING_KEY_PURPOSE = "ca-csr-key"
_SECRET_NAME = re.compile(r"PrivateKey|[A-Z][a-z0-9_-]*Secrets")


def sealed_key_id(value: Sealed) -> str:
    """Return the ID of the key that sealed ``value``, in hex."""
    return value[:KEY_ID_BYTES].hex()


def root_key_purpose(root_id: str) -> str:
    """Return the purpose of the key of a root."""
    return f"ca-root/{root_id}"


def secret_purpose(key: str) -> str:
    """Return the purpose of a secret of a configuration; Corrupt for an unknown name."""
    if not _SECRET_NAME.fullmatch(key):
        raise Corrupt(f"the stored configuration holds a secret {key[:64]!r}, which this release does not know")
    return f"ca-configuration/{key}"
