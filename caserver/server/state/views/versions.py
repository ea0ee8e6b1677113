"""The versions of the objects that a conditional write (``cas``) can protect. Pure functions.

The version of a policy, an auth method or a binding rule is its ModifyIndex. Grants and the settings of JWT-SVIDs have no
index of their own, so their version is a checksum. The version of a missing object is 0.
"""

from __future__ import annotations

import hashlib

from msgspec import UNSET, UnsetType
from msgspec.json import encode

from caserver.errors import Conflict
from caserver.server.state.machine.claims import NO_GRANT
from caserver.server.state.stored.acl import Policy
from caserver.server.state.stored.jwt_issuer import JWTSettings
from caserver.server.state.stored.login import AuthMethod, BindingRule
from caserver.server.state.stored.model import ServiceGrant

_CHECKSUM_BYTES = 6  # JavaScript reads such a number exactly


def index_of(known: Policy | AuthMethod | BindingRule | None) -> int:
    """Return the version of an object that has an index."""
    return 0 if known is None else known.modify_index


def grant_checksum(grant: ServiceGrant, key_type: str) -> int:
    """Return the version of the names, the lifetime and the key type of a service."""
    return 0 if grant == NO_GRANT and not key_type else _checksum((grant, key_type))


def issuer_checksum(settings: JWTSettings | None) -> int:
    """Return the version of the settings of JWT-SVIDs. A rotation of their keys does not change it."""
    return 0 if settings is None else _checksum(settings)


def _checksum(value: object) -> int:
    return int.from_bytes(hashlib.sha256(encode(value)).digest()[:_CHECKSUM_BYTES]) + 1


def require_version(cas: int | UnsetType, version: int, subject: str) -> None:
    """Raise Conflict unless an object is as its writer has read it. Otherwise the write would undo an unseen change."""
    if cas is not UNSET and cas != version:
        event = "created" if not cas else "changed" if version else "deleted"
        raise Conflict(f"{subject} was {event} meanwhile; read it again, and repeat the change")
