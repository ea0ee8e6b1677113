"""The holders that get no new leaf: their credential is deleted, or their host lacks the service. Pure functions."""

from __future__ import annotations

from functools import cached_property

from caserver.server.holders.identity import Holder, Kind, read_holder
from caserver.server.state.machine.removals import barred_in, bars_of, removals_of
from caserver.server.state.stored.login import SUBJECT_CLAIM, Host, parts_of
from caserver.server.state.stored.model import CAState


class DeletedCallers:
    """The hosts and tokens that an operator has deleted, and the barred logins. They get no new leaf, so nothing waits for them."""

    def __init__(self, state: CAState) -> None:
        self._state = state
        self._tokens = set(removals_of(state).tokens or ())

    def has(self, holder: Holder, index: int) -> bool:
        """Return whether a holder is one of them. ``index`` is that of its last leaf."""
        state = self._state
        if holder.host_id and state.acl.host(holder.host_id) is None:
            # A host that only a restore has lost still serves.
            may_be_lost = state.restored_index and index <= state.restored_index
            return not may_be_lost or holder.host_id in removals_of(state).hosts
        if holder.kind is Kind.LOGIN and self._barred:
            return self._is_barred(*holder.login)
        # A restore may bring a token back.
        return holder.kind is Kind.TOKEN and holder.account in self._tokens and holder.account not in state.acl.tokens

    def _is_barred(self, method_name: str, subject: str) -> bool:
        if (method := self._state.acl.auth_method(method_name)) is None:
            return False
        claim = parts_of(method.config.machine_claim or SUBJECT_CLAIM)
        return (method.config.bound_issuer, *claim, subject) in self._barred

    @cached_property
    def _barred(self) -> set[tuple[str, ...]]:
        return {(bar.issuer, *parts_of(bar.claim), bar.value) for bar in barred_in(bars_of(self._state))}


def has_left(state: CAState, holder: str) -> bool:
    """Return whether a holder is a host that has shut down. Its next login makes it a holder again."""
    host_id = read_holder(holder).host_id
    return bool(host_id) and (host := state.acl.host(host_id)) is not None and not host.is_present


def lacks_service(state: CAState, service: str, holder: Holder) -> bool:
    """Return whether a host may no longer get leaves of a service, after an update or a new join."""
    mode = state.acl.mode
    if not (holder.host_id and mode and mode.enabled) or mode.default_allow:
        return False
    host = state.acl.host(holder.host_id)
    return host is not None and not has_service(host, service)


def has_service(host: Host, service: str) -> bool:
    """Return whether a host has a service, or the service of this sidecar proxy."""
    return not {service, service.removesuffix("-sidecar-proxy")}.isdisjoint(host.services)
