"""Tells whether this server is ready, and every known problem with its code.

``/v1/status/ready`` shows the answer, and the metric ``caserver.degraded`` its codes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import datetime

import structlog

from caserver.common.environment import Clock, epoch_seconds
from caserver.common.problems import Detailed, Problem, details_of
from caserver.common.text.times import format_time
from caserver.health.codes import ELECTION_GRACE
from caserver.health.facts import Fault
from caserver.server.api.documents import ca as documents
from caserver.server.api.documents.servers import Degradation, Readiness
from caserver.server.authority.upkeep.forecast import in_order, notice
from caserver.server.internode.addresses import add_peer_command
from caserver.server.keys.key_ids import KeyIDs
from caserver.server.operations.ca import Expiry
from caserver.server.raft.ports import Leadership
from caserver.server.replication.log import Log, Raft
from caserver.server.replication.selectors import leader_of
from caserver.server.state.machine.revocation import course_of, is_unfinished
from caserver.server.state.machine.sealing import keys_in_state
from caserver.server.state.stored.model import CAState

EXPIRY_CHECK = 600.0  # seconds between two checks of what expires
LEADERLESS_MAX = ELECTION_GRACE  # seconds without a leader until this server is not ready
UNLISTED_FOR = 2.0  # seconds until the log says so: a server that is removed or catches up is not listed for a moment
STALLED_AFTER = 5.0  # seconds without a sign of life from the log until this server is not ready

_log = structlog.get_logger("caserver.agent.health")

Validity = tuple[datetime, datetime]  # first and last instant of a certificate


class Health:
    """The health of one server."""

    def __init__(
        self,
        log: Log,
        raft: Raft,
        *,
        clock: Clock,
        keys: KeyIDs,
        certificate: Callable[[], Validity | None],
        problems: Callable[[], Sequence[Problem]],
        expiries: Callable[[], Sequence[Expiry]],
        misunderstanding: Callable[[], str] = str,
        needs_https: Callable[[], bool] = bool,
    ) -> None:
        """``certificate`` returns the validity of the certificate of the HTTPS listeners.

        ``problems`` returns what the other parts of the server report, ``expiries`` what expires.
        ``misunderstanding`` returns why requests to the leader are unreadable, if they are. ``needs_https`` returns whether
        other machines get leaves only over HTTPS.
        """
        self._log = log
        self._raft = raft
        self._clock = clock
        self._keys = keys
        self._certificate = certificate
        self._problems = problems
        self._expiries = expiries
        self._misunderstanding = misunderstanding
        self._needs_https = needs_https
        self._started_at = clock.monotonic()
        self._leaderless_since: float | None = float("-inf")  # monotonic; None while a leader is known

    async def watch_leader(self) -> None:
        """Note since when no leader is known; until cancelled."""
        leader = leader_of(self._log.state, self._log.leadership)
        while True:
            if leader is not None:
                self._leaderless_since = None
            elif self._leaderless_since is None:
                self._leaderless_since = self._clock.monotonic()
            leader = await self._log.changed(leader_of, leader)

    async def watch_list(self) -> None:
        """Warn once each time that this server is not listed; until cancelled."""
        while True:
            await self._log.changed(_is_listed, seen=True)
            await self._clock.sleep(UNLISTED_FOR)
            if not self._log.leadership.is_listed:
                _log.warning("this server is not ready", reason=_unlisted(self._log.leadership)[1])
            await self._log.changed(_is_listed, seen=False)

    def expiring(self) -> tuple[Expiry, ...]:
        """Return what a person must replace soon."""
        now = epoch_seconds(self._clock)
        return in_order(each for each in self._expiries() if notice(each, now) is not None)

    async def watch_expiry(self) -> None:
        """Warn once at each of ``NOTICES`` before a person must have acted; until cancelled."""
        warned: dict[tuple[str, int], int] = {}  # subject and its expiry -> latest notice
        while True:
            now = epoch_seconds(self._clock)
            for each in self.expiring():
                key, at = (each.subject, each.expires_at), notice(each, now) or 0
                if at < warned.get(key, at + 1):
                    warned[key] = at
                    _log.warning(
                        "a certificate or token must be replaced soon",
                        subject=each.subject,
                        action=each.action,
                        until=format_time(each.act_at),
                        expires=format_time(each.expires_at),
                    )
            await self._clock.sleep(EXPIRY_CHECK)

    def readiness(self) -> Readiness:
        """Whether this server can serve now, and its problems, the worst first."""
        leadership, misunderstanding = self._log.leadership, self._misunderstanding()
        ready = leadership.is_listed and not (leadership.excluded or misunderstanding)
        conflicts = sorted(each.conflict for name, each in leadership.releases.items() if name in leadership.peers)
        found = [("IncompatibleRelease", reason) for reason in (misunderstanding, *conflicts) if reason]
        silent_for = self._raft.silent_for
        if silent_for > STALLED_AFTER:
            ready = False
            found.append(("LogStalled", f"the log has done nothing for {silent_for:.0f} s: the disk of data_dir hangs"))
        if missing := keys_in_state(self._log.state).difference(self._keys.key_ids):
            ready = False
            keys = ", ".join(sorted(missing))
            found.append(("KeyNotHeld", f"secrets are sealed with key {keys}, which cluster_secret does not list here"))
        if self._leaderless_since is not None:
            ready = ready and self._clock.monotonic() - self._leaderless_since < LEADERLESS_MAX
            found.append(("NoLeader", "no leader is known"))
        found += self._of_membership()
        found += self._problems()
        if (validity := self._certificate()) is not None:
            found += certificate_problems(validity, self._clock.now())
            ready = ready and ("CertificateInvalid" not in dict(found) or not self._needs_https())
        now = epoch_seconds(self._clock)
        expiring = tuple(documents.Expiry.of(each, now) for each in self.expiring())
        return Readiness(ready, tuple(Degradation(*problem, *details_of(problem)) for problem in found), expiring)

    def membership_faults(self) -> list[Fault]:
        """Return the problems of ``readiness`` that each start or election causes for a moment, with their ages."""
        since = {"NotAVoter": self._started_at}
        if self._leaderless_since is not None:
            since["NoLeader"] = max(self._started_at, self._leaderless_since)
        now = self._clock.monotonic()
        problems = (problem for problem in self.readiness().degraded if problem.code in since)
        return [Fault(problem.code, problem.reason, now - since[problem.code]) for problem in problems]

    def _of_membership(self) -> list[Problem]:
        leadership = self._log.leadership
        if leadership.obstacle is not None:
            return [("NotFounded", leadership.obstacle)]
        if not leadership.is_listed:
            return [_unlisted(leadership)]
        if leadership.is_leader:  # a follower does not judge the others
            silent = (name for name, seconds in leadership.silences.items() if seconds > STALLED_AFTER)
            faults = dict.fromkeys(silent, "does not answer the leader and may hang: restart it")
            down = (name for name, connected in leadership.peers.items() if not connected)
            faults |= dict.fromkeys(down, "is not connected to the leader: start it")
            return [
                ("ServerUnreachable", f"{name} {fault}, or look for the reason in its log")
                for name, fault in sorted(faults.items())
            ]
        if leadership.is_voter:
            return []
        reason = "this server has no vote until it has caught up with a leader; do not stop another server until then"
        return [("NotAVoter", reason)]


def _is_listed(_: CAState, leadership: Leadership) -> bool:
    return leadership.is_listed


def _unlisted(leadership: Leadership) -> Problem:
    if leadership.is_removed:
        return "NotListed", "this server was removed from the list of servers, and stops"
    command = add_peer_command(leadership.node, leadership.addresses.get(leadership.node, "HOST:PORT"))
    reason = f"this server is not on the list of servers, so it has no vote; run: {command}"
    return Detailed.of("NotListed", reason, command=command)


def trust_problems(state: CAState) -> list[Problem]:
    """Report an unfinished revocation, and each distrusted root that is still in the trust bundle."""
    found = [_unfinished(state)] if is_unfinished(state) else []
    return found + [_distrusted(root.id) for root in state.roots if root.distrusted_at is not None]


def _distrusted(root_id: str) -> Problem:
    command = f"caserver roots withdraw {root_id}"
    reason = f"proxies still trust a root whose key is compromised; run: {command}"
    return Detailed.of("RootDistrusted", reason, subject=root_id, command=command)


def _unfinished(state: CAState) -> Problem:
    danger = "services still accept stolen leaves"
    course = course_of(state)
    if course and not course.is_held:
        return "RevocationUnfinished", f"{danger}; the leader finishes the revocation when the holders have followed"
    command = "caserver revoke -continue"
    hold = "the revocation is on hold; " if course else ""
    return Detailed.of("RevocationUnfinished", f"{danger}; {hold}run: {command}", command=command)


def certificate_problems(validity: Validity, now: datetime) -> list[Problem]:
    """Report an HTTPS certificate that is not valid now, or is in the last tenth of its lifetime."""
    begin, end = validity
    remedy = "replace cert_file and key_file; with tls.auto, the log has the reason"
    if begin <= now < end - (end - begin) / 10:
        return []
    if begin <= now < end:
        return [("CertificateExpires", f"the certificate of HTTPS expires at {format_time(end)}: {remedy}")]
    fault = f"is not valid before {format_time(begin)}" if now < begin else f"expired at {format_time(end)}"
    reason = f"the certificate of HTTPS {fault}: {remedy}"
    return [("CertificateInvalid", reason), ("CertificateExpires", reason)]
