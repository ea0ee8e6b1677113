"""Types of the documents in ``login``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Literal, NotRequired, TypedDict

if TYPE_CHECKING:
    from caserver.common.answers import ca


class AuthMethodAnswer(TypedDict):
    """Auth method."""

    MaxTokenTTL: NotRequired[str]
    Name: str
    Type: Literal["jwt"]
    DisplayName: NotRequired[str]
    Description: NotRequired[str]
    TokenLocality: NotRequired[str]
    Config: NotRequired[JWTConfig]
    CreateIndex: int
    ModifyIndex: int
    Warnings: NotRequired[list[str]]
    WarningCodes: NotRequired[list[ca.Coded]]


class AuthMethodChange(TypedDict):
    """Creates or replaces an auth method."""

    Name: NotRequired[str | None]
    Type: NotRequired[str | None]
    DisplayName: NotRequired[str | None]
    Description: NotRequired[str | None]
    MaxTokenTTL: NotRequired[str | float | None]
    TokenLocality: NotRequired[str | None]
    Config: NotRequired[JWTConfig | None]


class BindingRuleAnswer(TypedDict):
    """Binding rule."""

    ID: str
    Description: str
    AuthMethod: str
    Selector: str
    BindType: Literal["service"]
    BindName: str
    CreateIndex: int
    ModifyIndex: int
    Warnings: NotRequired[list[str]]
    WarningCodes: NotRequired[list[ca.Coded]]


class BindingRuleChange(TypedDict):
    """Creates or replaces a binding rule."""

    ID: NotRequired[str | None]
    Description: NotRequired[str | None]
    AuthMethod: NotRequired[str | None]
    Selector: NotRequired[str | None]
    BindType: NotRequired[str | None]
    BindName: NotRequired[str | None]


class JWTConfig(TypedDict):
    """Configuration of an auth method: conditions for its JWTs, and names for their claims."""

    BoundAudiences: NotRequired[list[str]]
    BoundIssuer: NotRequired[str]
    ClaimMappings: NotRequired[dict[str, str]]
    ClockSkewLeeway: NotRequired[int]
    ExpirationLeeway: NotRequired[int]
    JWKS: NotRequired[dict[str, object]]
    JWKSCACert: NotRequired[str]
    JWKSURL: NotRequired[str]
    JWTSupportedAlgs: NotRequired[list[str]]
    JWTValidationPubKeys: NotRequired[list[str]]
    ListClaimMappings: NotRequired[dict[str, str]]
    NotBeforeLeeway: NotRequired[int]
    MachineClaim: NotRequired[str]


class JoinRequest(TypedDict):
    """Exchanges the proof of a host for a token."""

    Proof: NotRequired[str | None]
    JoinToken: NotRequired[str | None]
    AuthMethod: NotRequired[str | None]
    BearerToken: NotRequired[str | None]
    Leaves: NotRequired[Sequence[SignedLeaf] | None]
    Chain: NotRequired[Sequence[str] | None]


class LoginRequest(TypedDict):
    """Exchanges a JWT for a token."""

    AuthMethod: NotRequired[str | None]
    BearerToken: NotRequired[str | None]
    Meta: NotRequired[dict[str, str] | None]


class SignedLeaf(TypedDict):
    """Leaf of a host, whose key has signed the proof of that host."""

    Certificate: str
    Signature: str
