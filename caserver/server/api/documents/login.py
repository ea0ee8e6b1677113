"""JSON bodies and answers of auth methods, binding rules and logins."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Literal

from msgspec import UNSET, Meta, UnsetType
from msgspec.structs import replace

from caserver.common.text.fields import format_go_duration
from caserver.errors import InvalidRequest
from caserver.pki.leaf_proof import CHAIN_MAX, LEAVES_MAX
from caserver.server.acl.auth_methods import ONLY_JWT, public_part
from caserver.server.api.documents.acl import duration_seconds
from caserver.server.api.documents.ca import UUID, Codes, Count, Document, Duration, decode
from caserver.server.state.stored.login import AuthMethod, BindingRule, JWTConfig

LIFETIME = 3600  # seconds; of tokens without MaxTokenTTL, and of join tokens without TTL
_READ_ONLY = ("CreateIndex", "ModifyIndex", "Warnings", "WarningCodes")
_DISCOVERY = (
    "Invalid Auth Method: OIDCDiscoveryURL is not supported; set JWKSURL to the `jwks_uri` in the document at "
    "URL/.well-known/openid-configuration, and BoundIssuer to its `issuer`"
)
_UNSUPPORTED = {
    **dict.fromkeys(("OIDCDiscoveryURL", "OIDCDiscoveryCACert"), _DISCOVERY),
    **dict.fromkeys(("Host", "CACert", "ServiceAccountJWT"), ONLY_JWT),  # members of the type kubernetes
}
_BIND_TYPE = "service"


class AuthMethodChange(Document, frozen=True):
    """Creates or replaces an auth method."""

    name: str = ""
    type: Annotated[str, Meta(description="jwt")] = ""
    display_name: str = ""
    description: str = ""
    max_token_ttl: Annotated[
        Duration | float, Meta(description="Lifetime of the tokens: 1m to 24h, by default 1h.")
    ] = 0  # nanoseconds if it is a number
    token_locality: str = ""
    config: JWTConfig = JWTConfig()


class AuthMethodAnswer(Document, frozen=True, kw_only=True, omit_defaults=True):
    """Auth method."""

    max_token_ttl: Duration = ""
    name: str
    type: Literal["jwt"]
    display_name: str = ""
    description: str = ""
    token_locality: str = ""
    config: Annotated[JWTConfig | UnsetType, Meta(description="Absent in lists.")] = UNSET
    create_index: Count
    modify_index: Count
    warnings: Annotated[tuple[str, ...], Meta(description="After a write with the parameter check.")] = ()
    warning_codes: Codes = ()

    @classmethod
    def of(cls, method: AuthMethod, *, listed: bool = False) -> AuthMethodAnswer:
        """Build the document."""
        return cls(
            max_token_ttl="" if listed else format_go_duration(method.token_lifetime),
            name=method.name,
            type="jwt",
            display_name=method.display_name,
            description=method.description,
            token_locality=method.locality,
            config=UNSET if listed else public_part(method.config),
            create_index=method.create_index,
            modify_index=method.modify_index,
        )


class BindingRuleChange(Document, frozen=True):
    """Creates or replaces a binding rule."""

    id: UUID = ""
    description: str = ""
    auth_method: str = ""
    selector: Annotated[str, Meta(description="Condition on the claims; empty: every JWT.")] = ""
    bind_type: Annotated[str, Meta(description="service")] = ""
    bind_name: Annotated[str, Meta(description="Name of the service; may contain ${value.NAME}.")] = ""


class BindingRuleAnswer(Document, frozen=True, omit_defaults=True):
    """Binding rule."""

    id: UUID
    description: str
    auth_method: str
    selector: str
    bind_type: Literal["service"]
    bind_name: str
    create_index: Count
    modify_index: Count
    warnings: Annotated[tuple[str, ...], Meta(description="After a write with the parameter check.")] = ()
    warning_codes: Codes = ()

    @classmethod
    def of(cls, rule: BindingRule) -> BindingRuleAnswer:
        """Build the document."""
        return cls(
            id=rule.id,
            description=rule.description,
            auth_method=rule.auth_method,
            selector=rule.selector,
            bind_type="service",
            bind_name=rule.bind_name,
            create_index=rule.create_index,
            modify_index=rule.modify_index,
        )


class LoginRequest(Document, frozen=True):
    """Exchanges a JWT for a token."""

    auth_method: str = ""
    bearer_token: Annotated[str, Meta(description="JWT")] = ""
    meta: Annotated[Mapping[str, str], Meta(description="For the description of the token.")] = {}


class SignedLeaf(Document, frozen=True):
    """Leaf of a host, whose key has signed the proof of that host."""

    certificate: Annotated[bytes, Meta(description="In DER.")]
    signature: bytes


class JoinRequest(Document, frozen=True):
    """Exchanges the proof of a host for a token."""

    proof: Annotated[str, Meta(description="JWT, signed with the key of the host.")] = ""
    join_token: Annotated[str, Meta(description="Needed until the host has joined.")] = ""
    auth_method: Annotated[str, Meta(description="With BearerToken, in place of JoinToken.")] = ""
    bearer_token: Annotated[str, Meta(description="JWT of the platform, which names the machine.")] = ""
    leaves: Annotated[
        tuple[SignedLeaf, ...], Meta(description="Only after a refusal that asks for them.", max_length=LEAVES_MAX)
    ] = ()
    chain: Annotated[
        tuple[bytes, ...], Meta(description="With Leaves: their intermediates, in DER.", max_length=CHAIN_MAX)
    ] = ()


def decode_auth_method(body: str) -> tuple[AuthMethod, str]:
    """Decode the body of an auth method, and return its type, too; InvalidRequest."""
    heading = "Bad request: AuthMethod decoding failed: "
    given = decode(body, AuthMethodChange, heading, ignored=_READ_ONLY, unsupported=_UNSUPPORTED)
    texts, lists = (  # in the order of a Go map
        dict(sorted(each.items())) for each in (given.config.claim_mappings, given.config.list_claim_mappings)
    )
    method = AuthMethod(
        name=given.name,
        display_name=given.display_name,
        description=given.description,
        token_lifetime=seconds(given.max_token_ttl, heading, "MaxTokenTTL"),
        locality=given.token_locality,
        config=replace(
            given.config,
            claim_mappings=texts,
            list_claim_mappings=lists,
            machine_claim=given.config.machine_claim or UNSET,
        ),
    )
    return method, given.type


def decode_binding_rule(body: str) -> BindingRule:
    """Decode the body of a binding rule; InvalidRequest."""
    given = decode(body, BindingRuleChange, "Bad request: BindingRule decoding failed: ", ignored=_READ_ONLY)
    if not given.bind_type:
        raise InvalidRequest("Invalid Binding Rule: no BindType is set")
    if given.bind_type in {"role", "node"}:
        raise InvalidRequest(
            f'BindType "{given.bind_type}" is not supported: caserver has no roles and nodes; use service'
        )
    if given.bind_type != _BIND_TYPE:
        raise InvalidRequest(f'Invalid Binding Rule: unknown BindType "{given.bind_type}"')
    if not given.bind_name:
        raise InvalidRequest("Invalid Binding Rule: no BindName is set")
    return BindingRule(given.id.lower(), given.description, given.auth_method, given.selector, given.bind_name)


def seconds(lifetime: str | float, heading: str, key: str) -> int:
    """Return the seconds of a duration, by default ``LIFETIME``; InvalidRequest."""
    return int(duration_seconds(lifetime, heading, key)) or LIFETIME
