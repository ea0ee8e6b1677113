"""Types of the documents in ``acl``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal, NotRequired, TypedDict


class Mode(TypedDict):
    """ACL mode: whether ACLs are on, and the default policy."""

    Enabled: bool
    DefaultPolicy: Literal["allow", "deny"]


class ModeChange(TypedDict):
    """Turns ACLs on or off."""

    Enabled: bool
    DefaultPolicy: NotRequired[str | None]


class PolicyAnswer(TypedDict):
    """Policy."""

    ID: str
    Name: str
    Description: str
    Rules: NotRequired[str]
    Datacenters: NotRequired[list[str] | None]
    Hash: str
    CreateIndex: int
    ModifyIndex: int


class PolicyChange(TypedDict):
    """Creates or changes a policy."""

    ID: NotRequired[str | None]
    Name: NotRequired[str | None]
    Description: NotRequired[str | None]
    Rules: NotRequired[str | None]
    Datacenters: NotRequired[Sequence[str] | None]


class PolicyLink(TypedDict):
    """Policy of a token; a request names it by ID or by name."""

    ID: NotRequired[str]
    Name: NotRequired[str]


class TokenAnswer(TypedDict):
    """Token."""

    ID: NotRequired[str]
    AccessorID: str
    SecretID: NotRequired[str]
    Description: str
    Policies: NotRequired[list[PolicyLink]]
    ServiceIdentities: NotRequired[list[TokenService]]
    Local: bool
    AuthMethod: NotRequired[str]
    ExpirationTime: NotRequired[str]
    CreateTime: str
    Hash: str
    CreateIndex: int
    ModifyIndex: int


class TokenChange(TypedDict):
    """Creates or changes a token."""

    AccessorID: NotRequired[str | None]
    SecretID: NotRequired[str | None]
    Description: NotRequired[str | None]
    Policies: NotRequired[Sequence[PolicyLink] | None]
    ServiceIdentities: NotRequired[Sequence[TokenService] | None]
    Local: NotRequired[bool | None]
    ExpirationTime: NotRequired[str | None]
    ExpirationTTL: NotRequired[str | float | None]
    AuthMethod: NotRequired[str | None]


class TokenService(TypedDict):
    """Service whose identity a token has."""

    ServiceName: NotRequired[str]
    Datacenters: NotRequired[list[str]]
