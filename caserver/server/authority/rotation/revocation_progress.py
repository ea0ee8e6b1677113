"""Decides from the evidence whether a revocation may take its next step. Pure functions.

Some holders cannot confirm a step, so they get a fixed time after the rotation. That time is at least 30 seconds if there
is a partner or a holder that cannot report, or if an honest machine may not be known yet, as after a restore. It is 75
seconds if programs poll the SPIFFE bundle.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from math import ceil

from msgspec import Struct

from caserver.common.text.quoting import first_few
from caserver.server.holders.census import Census
from caserver.server.holders.evidence import Evidence, Timing, add_partners, weigh
from caserver.server.holders.identity import Holder, Kind
from caserver.server.holders.reissue import RENEW_WINDOW_MIN
from caserver.server.holders.reported import GRACE, Goal, RevocationStep
from caserver.server.state.stored.model import CAState, RootID, Stolen
from caserver.server.state.views.partner_views import POLLED_WITHIN, polling_time

_NAMED_MAX = 5  # services with unknown holders


class Verdict(Struct, frozen=True):
    """How far the holders are with the last step."""

    step: RevocationStep
    evidence: Evidence
    unknown: str  # why further holders may be behind
    seconds_left: int  # of the waits for holders that show nothing; or of the window, while some are behind
    may_go_on: bool
    has_readers: bool  # other programs fetch the SPIFFE bundle


def judge(
    state: CAState,
    census: Census,
    going: Sequence[RootID],
    timing: Timing,
    *,
    force: bool,
    delivered: Collection[str],
) -> Verdict:
    """Judge the holders while the roots in ``going`` leave the trust bundle, or after they have left.

    Nothing that a holder reports can hold up ``force`` beyond the time that a healthy one gets.
    """
    goal = Goal.without(state, going)
    evidence = weigh(state, census, goal, timing, going=going)
    add_partners(evidence, state, goal, timing, delivered)
    has_readers = census.is_bundle_read or evidence.serves_bundle
    # After a start of the servers, holders that they have not heard yet need time to report.
    starting = ceil(max(0.0, GRACE - census.running_for))
    if starting and not census.awaits_reports:
        starting = 0
    if goal.step is RevocationStep.WITHDRAW:  # a holder that cannot confirm it has nothing left to wait for
        may_end = not (starting or (evidence.moving_reporters if force else evidence.awaited))
        return Verdict(goal.step, evidence, "", starting, may_end, has_readers)
    unknown = _doubt(census, going)
    waits: list[float] = [
        polling_time(state),
        POLLED_WITHIN if (census.is_bundle_read if force else has_readers) else 0,
    ]
    if unseen_holders(census, evidence, going, state.revocation.stolen if state.revocation else ()):
        waits += [RENEW_WINDOW_MIN, timing.window]
    timer = max(starting, _left(state, max(waits), timing.now))
    left = max(timer, _left(state, timing.window, timing.now) if evidence.behind else 0)
    is_held_up = evidence.moving_reporters if force else evidence.behind or unknown
    return Verdict(goal.step, evidence, unknown, left, not (timer or is_held_up), has_readers)


def unseen_holders(census: Census, evidence: Evidence, going: Sequence[RootID], stolen: Sequence[Stolen]) -> str:
    """Name the holders that get a fixed time because they may show nothing; empty if reports cover all holders.

    An honest machine whose token was replaced counts as deleted until it calls. So only a stolen host is known to be gone.
    """
    deleted = census.deleted_under(going)
    deleted -= {Holder(Kind.HOST, each.id) for each in stolen if each.kind == "host"}
    is_token_stolen = any(each.kind == "token" for each in stolen)
    causes = {
        "holders that cannot report": evidence.has_unseen and evidence.unable,
        "unknown holders (a backup was restored)": census.restored.intersection(going),
        "unknown holders (some leaves have no known holder)": census.has_gaps or census.doubt(going),
        "holders that are behind and do not report": evidence.has_unseen,
        "unknown holders (a host or token was deleted)": deleted or is_token_stolen,
        "unknown holders (no reporting holder would remain)": not evidence.reporting_hosts,
    }
    return next((holders for holders, applies in causes.items() if applies), "")


def _left(state: CAState, seconds: float, now: int) -> int:
    """Return how much of a time after the latest rotation is left."""
    began = state.active_root.activated_at if state.active_root else 0
    return ceil(max(0, began + seconds - now)) if began <= now + seconds else 0  # otherwise a clock was wrong


def _doubt(census: Census, going: Sequence[RootID]) -> str:
    services = sorted(name for name, leaves in census.unknown.items() if not leaves.keys().isdisjoint(going))
    return census.doubt(going) + (f" (services: {first_few(services, _NAMED_MAX)})" if services else "")
