"""Bars: machines and subjects whose JWTs no auth method accepts, until an operator readmits them. Pure functions for ``apply``.

A platform keeps issuing JWTs to a stolen machine. So without a bar, the thief would join or log in again after a revocation.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from msgspec.structs import replace

from caserver.server.state.machine.removals import bars_of, removals_of, with_removals
from caserver.server.state.machine.request_ids import refuse_duplicate, with_request
from caserver.server.state.stored.acl import ACLState, Token, with_tokens
from caserver.server.state.stored.commands import BarCommand
from caserver.server.state.stored.login import SUBJECT_CLAIM, Bar, Principal
from caserver.server.state.stored.machine_commands import AddBar
from caserver.server.state.stored.model import CAState, RequestRecord
from caserver.server.state.stored.results import Applied, Reason, Refused, Result


def is_barred(state: CAState, principal: Principal) -> bool:
    """Return whether all JWTs of a principal are refused."""
    bar = bars_of(state).get(principal)
    return bar is not None and bar.readmitted_at is None


def with_bar(state: CAState, principal: Principal, bar: Bar) -> CAState:
    """Bar a principal, and end its logins."""
    state = with_removals(state, replace(removals_of(state), bars=bars_of(state).set(principal, bar)))
    return replace(state, acl=without_logins(state.acl, [principal]))


def refuse_bar(state: CAState, principal: Principal) -> Refused | None:
    """Refuse the bar of a machine that has joined since the leader's decision. A bar alone would leave the thief that host."""
    return Refused(Reason.STALE_INDEX, "the machine has joined as a host") if state.acl.host_of(principal) else None


def apply_bar(state: CAState, command: BarCommand) -> tuple[CAState, Result]:
    """Begin or end a bar. A repeated readmission moves its time, which repairs the effect of a wrong clock."""
    principal, known = command.principal, bars_of(state).get(command.principal)
    if (refusal := refuse_duplicate(state, command.request_id)) is not None:
        return state, refusal
    if isinstance(command, AddBar):
        if (refusal := refuse_bar(state, principal)) is not None:
            return state, refusal
        after = with_bar(state, principal, Bar(known.name if known else "", command.at))
    elif known is None:
        return state, Refused(Reason.NO_SUCH_LOGIN, principal.id)
    else:
        bars = bars_of(state).set(principal, replace(known, readmitted_at=command.at))
        after = with_removals(state, replace(removals_of(state), bars=bars))
    index = state.next_index
    requests = with_request(state, command.request_id, RequestRecord(command.at, index, principal.id))
    return replace(after, index=index, acl=replace(after.acl, index=index), requests=requests), Applied(index)


def login_of(acl: ACLState, token: Token) -> Principal | None:
    """Return who has got a token by a JWT; None for the token of an operator or a host."""
    if (method := acl.auth_method(token.auth_method)) is None:
        return None
    return Principal(method.config.bound_issuer, token.subject_claim or SUBJECT_CLAIM, token.subject)


def logins_of(acl: ACLState, principals: Iterable[Principal]) -> list[Token]:
    """Return the tokens that these principals may have got by a login.

    A token records only one claim of its JWT. If that is another claim than the barred one, the token may be the thief's, and
    would get leaves under the new root. So it counts, too. Honest callers log in again.
    """
    values = defaultdict[str, dict[str, set[str]]](dict)  # by issuer and claim
    for each in principals:
        values[each.issuer].setdefault(each.claim, set()).add(each.value)

    def may_be_barred(login: Principal) -> bool:
        return any(claim != login.claim or login.value in barred for claim, barred in values[login.issuer].items())

    logins = ((token, login_of(acl, token)) for token in (acl.tokens.values() if values else ()))
    return [token for token, login in logins if login and may_be_barred(login)]


def without_logins(acl: ACLState, principals: Iterable[Principal]) -> ACLState:
    """Return ``acl`` without the ``logins_of`` these principals."""
    gone = logins_of(acl, principals)
    return with_tokens(acl, gone=gone) if gone else acl
