"""Foresees the waits of a revocation that would begin now, if all holders follow. Pure functions.

The fixed waits come from ``revocation_progress.fixed_waits``, for a rotation at this moment. The estimate lacks the spreads of
the commands of hosts, and takes the default of ``secret_delay``, because the servers do not know those settings in advance.
"""

from __future__ import annotations

from math import ceil
from operator import itemgetter

from msgspec import Struct
from msgspec.structs import replace

from caserver.common.pod_times import SECRET_DELAY
from caserver.server.authority.rotation.revocation_plan import roots_to_revoke
from caserver.server.authority.rotation.revocation_progress import fixed_waits
from caserver.server.holders.census import Census
from caserver.server.holders.evidence import Evidence, Timing, add_partners
from caserver.server.holders.reissue import RENEW_WINDOW_MIN, SIGNED_MAX, URGENT_SHARE, urgent_window
from caserver.server.holders.reported import Goal
from caserver.server.state.machine.federation_apply import partners_of
from caserver.server.state.stored.model import CAState, Stolen
from caserver.server.state.views.leaf_contents import settings_of
from caserver.server.state.views.partner_views import (
    CONFIRMED_WITHIN,
    POLLED_WITHIN,
    confirmed_by,
    may_poll,
    may_trust,
)

SLOW = 60  # seconds for new leaves above which a higher signing limit is advised
_LIMIT_STEP = 10  # leaves per second


class RevocationTime(Struct, frozen=True):
    """The waits that the servers know. Durations are seconds."""

    leaves: int  # that are replaced
    window: int  # in which that happens
    first_step: int  # until the chains may be shortened
    waits_for: str  # why that is longer than the window; empty if it is not
    is_confirmed: bool  # whether programs confirm each step; otherwise the command gives them time for reloads
    partners: int  # until partners have confirmed the withdrawal
    file_partners: tuple[str, ...]  # an operator must give them a new file
    better_limit: int  # a CSRMaxPerSecond that shortens a slow window; 0 if none is needed, or none helps
    secret_delay: int = 0  # in each step, until pods have loaded their Secrets; 0 without Secrets


def revocation_time(state: CAState, census: Census, evidence: Evidence, leaves: int, now: int) -> RevocationTime | None:
    """Return the waits after the theft of a host; None if a revocation would keep the active root."""
    active, going = state.active_root, roots_to_revoke(state, Stolen("host"), now, leave_root=False)
    if active is None or active.id not in going:
        return None
    window, partners = urgent_window(state, leaves), [*filter(may_trust, partners_of(state))]
    timing = Timing(now, window, age=0, waited=0)
    evidence = _planned(state, evidence, timing)
    fixed = fixed_waits(state, census, evidence, going, timing, rotated_at=now, stolen=())
    pods = max([0, *(each.renewed_by - now for each in census.pods)])
    # Among equal waits, the first one wins.
    waits = [
        ("", ceil(window)),
        *((wait.subject, wait.seconds) for wait in fixed),
        ("pods, unless you restart them", pods),
    ]
    waits_for, first_step = max(waits, key=itemgetter(1))
    confirming = (POLLED_WITHIN if may_poll(each) else CONFIRMED_WITHIN for each in partners if confirmed_by(each))
    needed = ceil(leaves / (URGENT_SHARE * RENEW_WINDOW_MIN) / _LIMIT_STEP) * _LIMIT_STEP
    is_limited = window > SLOW and 0 < settings_of(state).csr_max_per_second < SIGNED_MAX
    return RevocationTime(
        leaves=leaves,
        window=ceil(window),
        first_step=first_step,
        waits_for=waits_for,
        is_confirmed=_is_confirmed(evidence) and not census.doubt(going),
        partners=max(confirming, default=0),
        file_partners=tuple(each.trust_domain for each in partners if each.endpoint.profile == "file"),
        better_limit=min(needed, int(SIGNED_MAX)) if is_limited else 0,
        secret_delay=SECRET_DELAY if evidence.has_secrets else 0,
    )


def _planned(state: CAState, evidence: Evidence, timing: Timing) -> Evidence:
    """Return the evidence with the partners, and without the stolen host. That host matters only if no other holder reports."""
    stolen = max(evidence.reporting_hosts, default="")
    hosts = evidence.reporting_hosts - {stolen} if stolen else evidence.reporting_hosts
    planned = replace(evidence, reporting_hosts=hosts, undelivered=[])
    add_partners(planned, state, Goal.of_rotation(state), timing, ())
    return planned


def _is_confirmed(evidence: Evidence) -> bool:
    return bool(evidence.reporting_hosts) and not (evidence.written or evidence.unable or evidence.has_unseen)
