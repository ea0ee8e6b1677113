"""Tells whether this server is ready, and every known problem with its code.

``/v1/status/ready`` shows the answer, and the metric ``caserver.degraded`` its codes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import datetime

import structlog

from caserver.common.awaiting import wait_at_most
from caserver.common.environment import Clock, epoch_seconds
from caserver.common.text.times import format_time
from caserver.health.codes import is_in_ready, usual_remedy
from caserver.health.faults import Fault
from caserver.health.links import repair_links
from caserver.health.quorum import Member, no_leader
from caserver.health.ready_codes import ELECTION_GRACE
from caserver.remedies import outside, run
from caserver.server.api.documents import ca as documents
from caserver.server.api.documents.servers import Degradation, Readiness
from caserver.server.authority.upkeep.forecast import in_order, notice
from caserver.server.internode.addresses import add_peer
from caserver.server.keys.key_ids import KeyIDs
from caserver.server.operations.ca import Expiry
from caserver.server.raft.ports import Leadership
from caserver.server.replication.log import Log, Raft
from caserver.server.replication.selectors import leader_of
from caserver.server.state.machine.revocation import is_unfinished, job_of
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
        faults: Callable[[], Sequence[Fault]],
        expiries: Callable[[], Sequence[Expiry]],
        misunderstanding: Callable[[], str] = str,
        needs_https: Callable[[], bool] = bool,
        cut_off: Callable[[], Fault | None] = lambda: None,
    ) -> None:
        """``certificate`` returns the validity of the certificate of the HTTPS listeners.

        ``faults`` returns what the other parts of the server tell everybody, ``expiries`` what expires.
        ``misunderstanding`` returns why requests to the leader are unreadable, if they are. ``needs_https`` returns whether
        other machines get leaves only over HTTPS. ``cut_off`` returns why no request reaches the leader.
        """
        self._log = log
        self._raft = raft
        self._clock = clock
        self._keys = keys
        self._certificate = certificate
        self._faults = faults
        self._expiries = expiries
        self._misunderstanding = misunderstanding
        self._needs_https = needs_https
        self._cut_off = cut_off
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

    async def watch_quorum(self) -> None:
        """Say what the cluster needs while it has no leader, once for each cause; until cancelled."""
        while True:
            await self._log.changed(_is_led, seen=True)
            logged = None
            while self._log.leadership.leader is None:
                await wait_at_most(self._clock, LEADERLESS_MAX, self._log.changed(_is_led, seen=False))
                fault = _no_leader(self._log.leadership)
                if self._log.leadership.leader is None and fault.remedy and fault != logged:
                    _log.warning("the cluster has no leader", reason=fault.reason, remedy=str(fault.remedy))
                logged = fault

    async def watch_list(self) -> None:
        """Warn once each time that this server is not listed; until cancelled."""
        while True:
            await self._log.changed(_is_listed, seen=True)
            await self._clock.sleep(UNLISTED_FOR)
            if not self._log.leadership.is_listed:
                _log.warning("this server is not ready", reason=_unlisted(self._log.leadership).text)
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
        """Whether this server can serve now, and its faults, the worst first."""
        faults = [fault for fault in self.public_faults() if is_in_ready(fault.code)]
        now = epoch_seconds(self._clock)
        expiring = tuple(documents.Expiry.of(each, now) for each in self.expiring())
        return Readiness(self._can_serve(faults), tuple(map(Degradation.of, faults)), expiring)

    def public_faults(self) -> list[Fault]:
        """Return all faults that a client without a token may read."""
        own = self.own_faults()
        # The released alerts expect an invalid certificate under both codes.
        also = [fault._replace(code="CertificateExpires") for fault in own if fault.code == "CertificateInvalid"]
        return [*own, *also, *self._of_listed_servers(), *self._faults()]

    def own_faults(self) -> list[Fault]:
        """Return the faults of this server's release, log, membership and HTTPS certificate."""
        leadership = self._log.leadership
        conflicts = sorted(each.conflict for name, each in leadership.releases.items() if name in leadership.peers)
        found = [Fault("IncompatibleRelease", reason) for reason in (self._misunderstanding(), *conflicts) if reason]
        if leadership.is_leader:  # all servers see them
            found += _twins(leadership)
        if (silent_for := self._raft.silent_for) > STALLED_AFTER:
            found.append(
                Fault("LogStalled", f"the log has done nothing for {silent_for:.0f} s: the disk of data_dir hangs")
            )
        if files := ", ".join(self._raft.lost_files):
            reason = f"{leadership.node} can end at any time and cannot restart, because it has lost files in data_dir"
            found.append(Fault("DataLost", f"{reason}: {files}", usual_remedy("DataLost")))
        if missing := keys_in_state(self._log.state).difference(self._keys.key_ids):
            keys = ", ".join(sorted(missing))
            found.append(
                Fault("KeyNotHeld", f"secrets are sealed with key {keys}, which cluster_secret does not list here")
            )
        if self._leaderless_since is not None:
            lasted = self._clock.monotonic() - max(self._started_at, self._leaderless_since)
            found.append(_no_leader(leadership)._replace(lasted=lasted))
        if leadership.obstacle is not None:
            found.append(leadership.obstacle)
        elif not leadership.is_listed:
            found.append(_unlisted(leadership))
        if (validity := self._certificate()) is not None:
            found += certificate_faults(validity, self._clock.now())
        return found

    def _can_serve(self, faults: Sequence[Fault]) -> bool:
        leadership, codes = self._log.leadership, {fault.code for fault in faults}
        if not leadership.is_listed or leadership.excluded or self._misunderstanding() or self._of_leader():
            return False
        if codes & {"LogStalled", "KeyNotHeld"} or ("CertificateInvalid" in codes and self._needs_https()):
            return False
        return self._leaderless_since is None or self._clock.monotonic() - self._leaderless_since < LEADERLESS_MAX

    def _of_listed_servers(self) -> list[Fault]:
        """Return the faults that the verdict reads from the list of servers."""
        leadership = self._log.leadership
        if leadership.obstacle is not None or not leadership.is_listed:
            return []
        if leadership.is_leader:  # a follower does not judge the others
            reasons = dict.fromkeys(_silent(leadership), "does not answer the leader and may hang")
            down = (name for name, connected in leadership.peers.items() if not connected)
            reasons |= dict.fromkeys(down, "is not connected to the leader")
            return [_unreachable(name, reason, leadership) for name, reason in sorted(reasons.items())]
        if fault := self._of_leader():
            return [fault]
        if leadership.is_voter:
            return []
        remedy = (
            outside("do not stop another server until then") if leadership.leader else _no_leader(leadership).remedy
        )
        return [Fault("NotAVoter", "this server has no vote until it has caught up with a leader", remedy)]

    def _of_leader(self) -> Fault | None:
        """Return why this follower has long been unable to answer its leader, or to send it requests."""
        leadership = self._log.leadership
        link = leadership.link_faults.get(leadership.leader or "")
        if link and link.lasted >= LEADERLESS_MAX:
            remedy = repair_links([link], has_majority=False)
            return Fault("ServerUnreachable", f"the leader {link.peer} {link.text}", remedy)
        fault = self._cut_off()
        return fault._replace(code="ServerUnreachable") if fault else None  # `ready` keeps to its released codes


def _is_listed(_: CAState, leadership: Leadership) -> bool:
    return leadership.is_listed


def _is_led(_: CAState, leadership: Leadership) -> bool:
    return leadership.leader is not None


def _silent(leadership: Leadership) -> set[str]:
    return {name for name, seconds in leadership.silences.items() if seconds > STALLED_AFTER}


def _unreachable(name: str, reason: str, leadership: Leadership) -> Fault:
    """Return the fault of a server that this leader misses."""
    if (link := leadership.link_faults.get(name)) is None:
        return Fault("ServerUnreachable", f"{name} {reason}", usual_remedy("ServerUnreachable", name))
    reason = f"{name} is not connected to the leader: it {link.text}"
    return Fault("ServerUnreachable", reason, repair_links([link], has_majority=True))


def _twins(leadership: Leadership) -> list[Fault]:
    return [
        Fault(
            "ServerDuplicated",
            f"two processes run as {name}, at {' and '.join(places)}, and cut each other off",
            usual_remedy("ServerDuplicated", name),
        )
        for name, places in sorted(leadership.twins.items())
    ]


def _no_leader(leadership: Leadership) -> Fault:
    """A server that is not listed, or waits for a first election, has another fault with the remedy."""
    if leadership.obstacle is not None or not leadership.is_listed:
        return Fault("NoLeader", "no leader is known")
    if twins := _twins(leadership):
        return Fault("NoLeader", f"no leader is known: {twins[0].reason}", twins[0].remedy)
    peers = (_member(name, leadership) for name in leadership.peers)
    own = Member(leadership.node, is_connected=True, lacks_vote=not leadership.is_voter)
    return no_leader(sorted([own, *peers]))


def _member(name: str, leadership: Leadership) -> Member:
    is_linked, fault = leadership.peers[name], leadership.link_faults.get(name)
    is_silent = name in _silent(leadership)
    is_connected = is_linked and not (is_silent or fault)
    return Member(name, is_connected, name in leadership.learners, fault, may_hang=is_linked and is_silent)


def _unlisted(leadership: Leadership) -> Fault:
    if leadership.is_removed:
        return Fault("NotListed", "this server was removed from the list of servers, and stops")
    address = leadership.addresses.get(leadership.node)
    remedy = add_peer(leadership.node, address) if address else None
    return Fault("NotListed", "this server is not on the list of servers, so it has no vote", remedy)


def trust_faults(state: CAState, now: int) -> list[Fault]:
    """Report stolen leaves that still work, and each distrusted root that is still in the trust bundle."""
    found = [_unfinished(state)] if is_unfinished(state) else _left_by_revocation(state, now)
    reason = "proxies still trust a root whose key is compromised"
    distrusted = (root.id for root in state.roots if root.distrusted_at is not None)
    return found + [Fault("RootDistrusted", reason, run("roots withdraw", root_id), root_id) for root_id in distrusted]


def _left_by_revocation(state: CAState, now: int) -> list[Fault]:
    """A revocation keeps each root that others may trust, too. The warning ends when an operator has given those up."""
    job, until = job_of(state), state.revocation.valid_until if state.revocation else 0
    if job is None or now >= until:
        return []
    kept = (root for root in state.roots if root.create_index < job.ended_index)
    if not any(root.is_given for root in kept):
        return []
    reason = f"stolen leaves may work until {format_time(until)}, because they lead to a root that caserver has not generated"
    return [Fault("StolenLeavesValid", reason)]


def _unfinished(state: CAState) -> Fault:
    danger = "services still accept stolen leaves"
    job = job_of(state)
    if job and not job.is_held:
        return Fault(
            "RevocationUnfinished", f"{danger}; the leader finishes the revocation when the holders have followed"
        )
    hold = "; the revocation is on hold" if job else ""
    return Fault("RevocationUnfinished", danger + hold, run("revoke -continue"))


def certificate_faults(validity: Validity, now: datetime) -> list[Fault]:
    """Report an HTTPS certificate that is not valid now, or is in the last tenth of its lifetime."""
    begin, end = validity
    remedy = outside("replace cert_file and key_file; with tls.auto, the log has the reason")
    if begin <= now < end - (end - begin) / 10:
        return []
    if begin <= now < end:
        return [Fault("CertificateExpires", f"the certificate of HTTPS expires at {format_time(end)}", remedy)]
    fault = f"is not valid before {format_time(begin)}" if now < begin else f"expired at {format_time(end)}"
    return [Fault("CertificateInvalid", f"the certificate of HTTPS {fault}", remedy)]
