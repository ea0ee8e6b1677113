"""Judges the JWT of a login or of a join, on the leader. A JWT that gets nothing causes NotVerified."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

from caserver.common.text.fields import Secret
from caserver.errors import ErrorCode, PermissionDenied
from caserver.pki.jws import ALGORITHMS, NotVerified, UnknownKey, key_id, unverified, verified
from caserver.server.acl.auth_methods import check_claims, static_keys, values_of
from caserver.server.acl.binding_rules import services_of
from caserver.server.acl.gate import DENIED, Gate, refused_login
from caserver.server.acl.issuers.risks import shared_claim
from caserver.server.acl.machines.principals import Explained, principal_of, require_unbarred
from caserver.server.acl.permissions import Caller
from caserver.server.authority.access.key_sets import KeySetFault, KeySets
from caserver.server.replication.log import Log
from caserver.server.state.machine.removals import bars_of
from caserver.server.state.stored.acl import ACLState
from caserver.server.state.stored.login import AuthMethod, Principal
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.hosts import host_title


class Bearer(NamedTuple):
    """The sender of a JWT whose signature, issuer, audience and times are right."""

    method: AuthMethod
    claims: Mapping[str, object]
    principal: Principal

    def services(self, state: CAState) -> tuple[str, ...]:
        """Return the services that the JWT stands for.

        A machine that is a host uses its key, so its JWTs get nothing. Otherwise a copy of one could replace the host, or
        get its leaves.
        """
        require_unbarred(self.claims, bars_of(state))
        if self.method.config.machine_claim and (host := state.acl.host_of(self.principal)):
            risk = shared_claim(self.method)
            other_cause = f"But {risk.text}. " if risk else ""
            raise Explained(
                f"this machine has joined as the host {host_title(host)}, and only the key of that host counts. {other_cause}"
                f"If the machine has lost that key, run: caserver hosts delete -rejoin {host.name or host.id}"
            )
        found = services_of(state.acl.rules_of(self.method.name), values_of(self.claims, self.method.config))
        if not found:
            raise NotVerified("no binding rule matches; compare its claims with the selectors of the binding rules")
        return found


class JWTCheck:
    """Verifies JWTs with the keys of the auth methods."""

    def __init__(self, log: Log, *, gate: Gate, key_sets: KeySets) -> None:
        self._log = log
        self._gate = gate
        self._key_sets = key_sets

    async def await_keys(self, name: str, jwt: Secret) -> None:
        """Wait a moment if the auth method must fetch the key of a JWT. It raises nothing; ``bearer`` refuses the JWT."""
        method = self._log.state.acl.auth_method(name)
        if method is not None and method.config.jwks_url:
            with suppress(NotVerified):
                await self._key_sets.look_for(method.config, key_id(_text(jwt)))

    async def try_keys(self, method: AuthMethod) -> KeySetFault | None:
        """Fetch the keys of a stored auth method now, and return why that fails."""
        await self._key_sets.fetch_now(method.config)
        return next((fault for fault in self._key_sets.faults() if fault.method == method.name), None)

    def bearer(self, acl: ACLState, name: str, jwt: Secret, now: int) -> Bearer:
        """Return the sender of a JWT for the auth method with this name."""
        method = acl.auth_method(name)
        if method is None:
            raise NotVerified("there is no such auth method")
        config = method.config
        keys = self._key_sets.keys(config) if config.jwks_url else static_keys(config)
        try:
            claims = verified(_text(jwt), keys, allowed=config.jwt_supported_algs or ALGORITHMS)
        except NotVerified as exc:
            if fault := self._key_sets.fault(config):
                raise NotVerified(f"{exc}; the keys of JWKSURL were not fetched: {fault}") from exc
            if isinstance(exc, UnknownKey) and not config.jwks_url:
                update = (
                    "if the issuer has a new key, add it to JWTValidationPubKeys with `caserver auth-methods update`"
                )
                raise NotVerified(f"{exc}; {update}") from exc
            raise
        check_claims(claims, config, now)
        return Bearer(method, claims, principal_of(claims, config))

    def require_still_unbarred(self, jwt: Secret) -> None:
        """Check a verified JWT again after its token is committed.

        A bar deletes only the tokens before it in the log. A thief who logs in all the time has one that follows it.
        """
        if bars := bars_of(self._log.state):
            require_unbarred(unverified(_text(jwt))[1], bars)

    def refusal(self, caller: Caller, name: str, cause: NotVerified) -> PermissionDenied:
        """Record why a JWT was refused, and return the error for its sender."""
        refusal = refused_login(self._gate, caller, needs=name, reason=f"the JWT was refused: {cause}")
        if isinstance(cause, Explained):
            return PermissionDenied(f"{DENIED}: the login was refused: {cause}").with_code(ErrorCode.LOGIN_REFUSED)
        return refusal


def _text(jwt: Secret) -> str:
    return jwt.reveal().strip()
