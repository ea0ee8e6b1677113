"""Types of the documents in ``ca``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NotRequired, TypedDict


class CSR(TypedDict):
    """Request for the certificate of an intermediate."""

    CSR: str
    Warnings: list[str]
    WarningCodes: list[Coded]


class Cleanup(TypedDict):
    """Leftovers at a former CA provider."""

    ID: str
    Provider: str
    Address: str
    Namespace: str
    Path: str
    Left: list[str]
    NotBefore: str
    Reason: str


class Cleanups(TypedDict):
    """Pending cleanups."""

    Cleanups: list[Cleanup]


class Coded(TypedDict):
    """The facts of a step, warning or effect, for programs."""

    Code: str
    Values: dict[str, str | int | bool | list[str] | None]


class Configuration(TypedDict):
    """CA configuration."""

    Provider: str
    Config: dict[str, object]
    State: dict[str, str] | None
    ForceWithoutCrossSigning: bool
    CreateIndex: int
    ModifyIndex: int


class ConfigurationChange(TypedDict):
    """Replaces the whole CA configuration. Keys are accepted in any case and in snake_case."""

    Provider: str
    Config: NotRequired[dict[str, object] | None]
    State: NotRequired[dict[str, str] | None]
    ForceWithoutCrossSigning: NotRequired[bool | None]
    CreateIndex: NotRequired[int | None]
    ModifyIndex: NotRequired[int | None]


class ConfigurationPatch(TypedDict):
    """Changes the named settings of the CA; null returns a setting to its default."""

    Provider: NotRequired[str | None]
    Config: NotRequired[dict[str, object] | None]
    State: NotRequired[dict[str, str] | None]
    ForceWithoutCrossSigning: NotRequired[bool | None]
    CreateIndex: NotRequired[int | None]
    ModifyIndex: NotRequired[int | None]


class Expiry(TypedDict):
    """Something that expires, and who acts before that."""

    Subject: str
    Action: str
    ActAt: str
    ExpiresAt: str
    Automatic: bool
    Problem: str
    Urgent: bool
    Kind: str


class Forecast(TypedDict):
    """Everything that expires, in the order in which somebody acts."""

    FailsAt: str | None
    Events: list[Expiry]
    UncheckedServers: list[str]


class Leaf(TypedDict):
    """Leaf certificate of a service with its chain."""

    SerialNumber: str
    CertPEM: str
    PrivateKeyPEM: NotRequired[str]
    Service: str
    ServiceURI: str
    ValidAfter: str
    ValidBefore: str
    CreateIndex: int
    ModifyIndex: int
    Revision: NotRequired[str]


class Plan(TypedDict):
    """Plan of a change, or its result."""

    Effect: str
    Reason: str
    Faults: list[str]
    Warnings: list[str]
    Steps: list[str]
    Effects: list[str]
    Changes: list[SettingChange]
    ModifyIndex: int
    Permissions: list[str]
    Rotation: RootChange | None
    WarningCodes: list[Coded]
    StepCodes: list[Coded]
    EffectCodes: list[Coded]
    FaultCode: str
    Trial: NotRequired[TrialResult]


class Root(TypedDict):
    """Root certificate of the CA with its intermediate certificates."""

    ID: str
    Name: str
    SerialNumber: int
    SigningKeyID: str
    ExternalTrustDomain: str
    NotBefore: str
    NotAfter: str
    RootCert: str
    IntermediateCerts: list[str] | None
    Active: bool
    PrivateKeyType: str
    PrivateKeyBits: int
    CreateIndex: int
    ModifyIndex: int


class RootChange(TypedDict):
    """Rotation from one root to the next."""

    FromRootID: str
    ToRootID: str
    CrossSigned: bool
    ChainCertificates: int
    ChainBytes: int
    Leaves: int
    ReissueSeconds: int
    OldRootRemovedAt: str | None


class Roots(TypedDict):
    """Trust bundle."""

    ActiveRootID: str
    TrustDomain: str
    Roots: list[Root]


class SettingChange(TypedDict):
    """Changed setting of the CA configuration; secrets read <redacted>."""

    Key: str
    From: str
    To: str
    Omitted: bool


class SignRequest(TypedDict):
    """Certificate signing requests: either one or a list."""

    CSR: NotRequired[str | None]
    CSRs: NotRequired[Sequence[str] | None]
    Service: NotRequired[str | None]
    TTL: NotRequired[str | None]


class Success(TypedDict):
    """Answer to a completed action."""

    Success: bool


class TrialFinding(TypedDict):
    """Service that refuses ML-DSA chains, or that nobody could check."""

    Service: str
    Holders: list[str]
    Reason: str


class TrialResult(TypedDict):
    """Result of the trial before a change to ML-DSA."""

    Root: str
    Leaves: list[str]
    Accepting: list[str]
    Refusing: list[TrialFinding]
    Unchecked: list[TrialFinding]
