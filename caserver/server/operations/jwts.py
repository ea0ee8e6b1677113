"""Requests for JWT-SVIDs, and about their keys."""

from __future__ import annotations

from msgspec import UNSET, UnsetType

from caserver.common.notes import Note
from caserver.common.text.fields import Secret
from caserver.server.acl.permissions import OPERATOR_WRITE, SERVICE_WRITE
from caserver.server.operations.ca import DROP_AFTER
from caserver.server.operations.request import ACL_TIMEOUT, Answer, Request, Signs, Writes, operation
from caserver.server.state.stored.jwt_issuer import Algorithm
from caserver.server.state.stored.level_numbers import JWT_LEVEL


class JWTSigned(Answer, frozen=True):
    """A new token. Times are epoch seconds."""

    token: Secret
    id: str  # the claim `jti`
    service_uri: str
    key_id: str
    issued_at: int
    expires_at: int


# The permission is checked again for the service.
@operation(SERVICE_WRITE, DROP_AFTER, writes=Writes.NOTHING, level=JWT_LEVEL, signs=Signs.TOKEN)
class SignJWT(Request[JWTSigned], frozen=True):
    """Sign a JWT-SVID."""

    service: str
    audiences: tuple[str, ...]
    ttl: int = 0  # seconds; 0: the longest


class IssuerChanged(Answer, frozen=True):
    """The state at ``index`` has the change."""

    index: int
    warnings: tuple[Note, ...] = ()


@operation(OPERATOR_WRITE, ACL_TIMEOUT, writes=Writes.ONCE, level=JWT_LEVEL)
class ChangeIssuer(Request[IssuerChanged], frozen=True):
    """Turn JWT-SVIDs on or off. Settings that are None stay."""

    enabled: bool
    url: str | None = None
    ttl: int | None = None
    algorithm: Algorithm | None = None
    rotation_period: int | None = None
    cas: int | UnsetType = UNSET  # level 5


@operation(OPERATOR_WRITE, ACL_TIMEOUT, writes=Writes.ONCE, level=JWT_LEVEL)
class RotateJWTKey(Request[IssuerChanged], frozen=True):
    """Let the next key sign now."""

    force: bool = False  # even if verifiers may lack it
