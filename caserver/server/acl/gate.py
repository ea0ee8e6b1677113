"""Decides whether a caller has a permission, by this server's copy of the tokens and policies.

The leader checks every request here. Followers use ``node.gate`` for requests that they answer themselves, because their
copy may be outdated. A refusal is recorded with the accessor ID of the token, never with its secret.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from caserver.common.environment import Clock
from caserver.common.text.fields import Secret
from caserver.errors import ErrorCode, PermissionDenied, Unavailable
from caserver.server.acl.permissions import (
    SERVICE_WRITE,
    Caller,
    Permission,
    Resource,
    Rules,
    authorize,
    could_authorize,
)
from caserver.server.acl.refusals import NEEDS_MAX, Refusal, Refusals
from caserver.server.config.acl_settings import ACLSettings, token_sha256
from caserver.server.keys.token_key import TokenKey
from caserver.server.replication.log import Log
from caserver.server.state.machine.removals import removals_of
from caserver.server.state.stored.acl import ANONYMOUS_ID, READ, WRITE, ACLMode, ACLState, Grant, ServiceIdentity, Token
from caserver.server.state.stored.login import HOST_METHOD
from caserver.server.state.stored.model import CAState

DENIED = "Permission denied"  # Consul's text; clients look for it
UNKNOWN_ACCESSOR = "unknown"  # of a token that does not exist or cannot be checked
UNKNOWN_TOKEN = "ACL not found"  # noqa: S105 - likewise
SHA256_LEVEL = 3  # servers below it do not find a token that was created from its SHA-256
_OVERFULL = 1.25  # entries for each token; then a table has many of tokens that have ended


class _Merged(NamedTuple):
    token: Token
    policies: object
    rules: Rules


class TokenHasher:
    """Hashes the secrets of tokens; the state stores only the hashes."""

    def __init__(self, key: TokenKey) -> None:
        self._key = key

    def hash(self, state: CAState, secret: Secret) -> bytes:
        """Return the HMAC-SHA-256 of a secret; empty while the cluster has no key, Unavailable if the key cannot be opened.

        A secret that the state knows only by ``of_sha256`` keeps that hash. So its deletion holds for both settings.
        """
        direct = self._key.mac(state, secret.reveal().encode("utf-8", "surrogatepass"))
        if _is_known(state, direct):
            return direct
        indirect = self.of_sha256(state, token_sha256(secret))
        return indirect if _is_known(state, indirect) else direct

    def of_sha256(self, state: CAState, sha256: bytes) -> bytes:
        """Return the hash for a token of which only the SHA-256 is known."""
        return self._key.mac(state, b"\xff" + sha256)  # no UTF-8 has this byte, so the SHA-256 is not itself a token

    def origin(self, state: CAState) -> str:
        """Return the public name of the key, which identifies a CA."""
        return self._key.origin(state)


def _is_known(state: CAState, secret_hash: bytes) -> bool:
    return secret_hash in state.acl.by_hash or secret_hash in (removals_of(state).initial_tokens or ())


def mode_in_force(acl: ACLState, settings: ACLSettings) -> ACLMode:
    """Return the stored mode, or that of this server's settings while none is stored."""
    return acl.mode or ACLMode(settings.enabled, settings.default_allow)


class Gate:
    """Access control by the ACL mode, tokens and policies that this server knows."""

    def __init__(
        self,
        log: Log,
        *,
        settings: Callable[[], ACLSettings],
        hasher: TokenHasher,
        refusals: Refusals,
        clock: Clock,
        datacenter: str,
    ) -> None:
        self._log = log
        self._settings = settings
        self._hasher = hasher
        self._refusals = refusals
        self._clock = clock
        self._datacenter = datacenter
        # Each entry counts only while the state has the very objects from which it was made.
        self._rules: dict[str, _Merged] = {}  # by accessor id
        self._tokens: dict[str, Token] = {}  # only secrets that were valid, so that no flood of others fills the memory

    @property
    def mode(self) -> ACLMode:
        """ACL mode in force."""
        return self._mode(self._log.state.acl)

    def _mode(self, acl: ACLState) -> ACLMode:
        return acl.mode or mode_in_force(acl, self._settings())  # most requests need not read the settings

    def origin(self, state: CAState) -> str:
        """Return ``TokenHasher.origin``, or an empty text if this server cannot open the key."""
        try:
            return self._hasher.origin(state)
        except Unavailable:
            return ""

    def is_valid(self, secret: Secret | None) -> bool | None:
        """Whether a token exists and has not expired; None while ACLs are off."""
        state = self._log.state
        if not self._mode(state.acl).enabled:
            return None
        try:
            return secret is not None and self._valid(state, secret) is not None
        except Unavailable:  # the token cannot be checked; the caller learns why if it needs a permission
            return False

    def refusal(self, caller: Caller, permission: Permission | None) -> PermissionDenied | None:
        """Return why the caller lacks the permission; None if it has it. A service permission without a name means any service."""
        state = self._log.state  # read once: the thread of Raft may replace it at any moment
        acl = state.acl
        mode = self._mode(acl)
        if permission is None or not (mode.enabled or permission.always):
            return None
        token = self._valid(state, caller.token)
        if token is None and caller.token is not None:
            return unknown_token()
        unnamed = not permission.name and permission.resource is Resource.SERVICE
        covered = (could_authorize if unnamed else authorize)(
            self._rules_of(acl, token), permission, default_allow=mode.default_allow
        )
        if covered:
            return None
        return PermissionDenied(DENIED).with_code(ErrorCode.MISSING_PERMISSION)  # ``recorded`` adds the values

    def may_sign(self, accessor_id: str, service: str) -> bool:
        """Return whether a token is valid, and may have leaves of a service."""
        acl = self._log.state.acl
        if (token := acl.tokens.get(accessor_id)) is None or token.is_expired(self.now()):
            return False
        return authorize(
            self._rules_of(acl, token), SERVICE_WRITE.of(service), default_allow=self._mode(acl).default_allow
        )

    def accessor(self, caller: Caller) -> str:
        """Return the accessor ID of the caller's token, even if it has expired; never fails."""
        if caller.token is None:
            return ANONYMOUS_ID
        token = self._known(caller.token)
        return UNKNOWN_ACCESSOR if token is None else token.accessor_id

    def account(self, caller: Caller) -> str:
        """Return the name under which limits count a caller; that of ``accessor`` if it has no token of its own.

        All tokens of a host or of a login subject have the same one, because these callers can make tokens.
        """
        token = None if caller.token is None else self._known(caller.token)
        if token is None:
            return ANONYMOUS_ID if caller.token is None else UNKNOWN_ACCESSOR
        if token.auth_method == HOST_METHOD:
            return f"host {token.subject}"
        if token.auth_method:  # a JWT need not have a subject
            subject = token.subject or ",".join(each.service for each in token.service_identities)
            return f"login {token.auth_method}/{subject}"
        return f"token {token.accessor_id}"

    def _known(self, secret: Secret) -> Token | None:
        try:
            return self._token(self._log.state, secret)
        except Unavailable:  # tokens cannot be checked now; requests that need no permission still work
            return None

    def token(self, caller: Caller) -> Token | None:
        """Return the caller's token, or the anonymous one; None if the token is unknown or has expired."""
        return self._valid(self._log.state, caller.token)

    def own_token(self, caller: Caller) -> Token:
        """Return the token that the caller has sent; PermissionDenied if it has sent none, or an invalid one."""
        token = None if caller.token is None else self.token(caller)
        if token is None:
            raise unknown_token()
        return token

    def _valid(self, state: CAState, secret: Secret | None) -> Token | None:
        token = self._token(state, secret)
        if token is None or token.expires_at is None:
            return token
        return None if token.is_expired(self.now()) else token

    def now(self) -> float:
        """Return the epoch seconds by which tokens expire: those of the majority, if this server's clock is wrong."""
        majority = self._log.leadership.majority_clock
        return self._clock.now().timestamp() if majority is None else self._clock.monotonic() + majority

    def record(self, refusal: Refusal) -> None:
        """Record a refusal."""
        self._refusals.record(refusal)

    def _token(self, state: CAState, secret: Secret | None) -> Token | None:
        if secret is None:
            return state.acl.tokens.get(ANONYMOUS_ID)
        token = self._tokens.get(secret.reveal())
        if token is None or state.acl.tokens.get(token.accessor_id) is not token:
            token = state.acl.token_of(self._hasher.hash(state, secret))
            if token is not None:
                _remember(self._tokens, secret.reveal(), token, state.acl)
        return token

    def _rules_of(self, acl: ACLState, token: Token | None) -> Rules:
        if token is None:
            return Rules()
        merged = self._rules.get(token.accessor_id)
        if merged is None or merged.token is not token or merged.policies is not acl.policies:
            merged = _Merged(token, acl.policies, Rules.of(_grants(acl, token, self._datacenter)))
            _remember(self._rules, token.accessor_id, merged, acl)
        return merged.rules


def _remember[T](known: dict[str, T], key: str, value: T, acl: ACLState) -> None:
    if len(known) > _OVERFULL * len(acl.tokens):
        known.clear()
    known[key] = value


def _grants(acl: ACLState, token: Token, datacenter: str) -> list[Grant]:
    found: list[Grant] = []
    for policy_id in token.policies:
        policy = acl.policies.get(policy_id)
        if policy is not None and (not policy.datacenters or datacenter in policy.datacenters):
            found += policy.grants
    for identity in token.service_identities:
        if not identity.datacenters or datacenter in identity.datacenters:
            found += grants_of_identity(identity)
    return found


def grants_of_identity(identity: ServiceIdentity) -> list[Grant]:
    """Return the rules that a service identity stands for."""
    own = [Grant("service", WRITE, name) for name in (identity.service, f"{identity.service}-sidecar-proxy")]
    return own + [Grant(resource, READ, prefix=True) for resource in ("service", "node")]


def unknown_token() -> PermissionDenied:
    """Return the error for a token that does not exist or has expired."""
    return PermissionDenied(UNKNOWN_TOKEN).with_code(ErrorCode.UNKNOWN_TOKEN)


def admit(gate: Gate, caller: Caller, permission: Permission | None, *, operation: str) -> None:
    """Raise and record PermissionDenied unless the caller has the permission."""
    refusal = gate.refusal(caller, permission)
    if refusal is not None:
        raise recorded(gate, refusal, caller, permission, operation=operation)


def recorded(
    gate: Gate, refusal: PermissionDenied, caller: Caller, permission: Permission | None, *, operation: str
) -> PermissionDenied:
    """Record a refusal; return it with the missing permission in Consul's words."""
    accessor = gate.accessor(caller)
    unnamed = str(permission.of("")) if permission else ""
    gate.record(Refusal(accessor, caller.source, operation, str(permission), refusal.detail, unnamed))
    if permission is None or refusal.code is not ErrorCode.MISSING_PERMISSION:
        return refusal
    values = {"permission": unnamed}
    lacks = f"lacks permission '{values['permission']}'"
    if permission.name:
        values["name"] = permission.name
        lacks += f' on "{permission.name}"'
    if accessor != ANONYMOUS_ID:
        error = PermissionDenied(f"{DENIED}: token with AccessorID '{accessor}' {lacks}")
        return error.with_code(ErrorCode.MISSING_PERMISSION, accessor=accessor, **values)
    hint = "The anonymous token is used implicitly when a request does not specify a token."
    return PermissionDenied(f"{DENIED}: anonymous token {lacks}. {hint}").with_code(ErrorCode.TOKEN_REQUIRED, **values)


def refused_login(gate: Gate, caller: Caller, *, needs: str, reason: str) -> PermissionDenied:
    """Record why a login was refused, and return an error without the reason: the caller may be anybody.

    ``needs`` is the name of the auth method, or ``A_HOST``.
    """
    accessor = gate.accessor(caller)
    gate.record(Refusal(accessor, caller.source, "LogIn", f"login on {needs}", reason, "login", needs[:NEEDS_MAX]))
    error = PermissionDenied(f"{DENIED}: the login was refused; the log of the leader has the reason")
    return error.with_code(ErrorCode.LOGIN_REFUSED)
