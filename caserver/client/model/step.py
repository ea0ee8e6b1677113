"""One step of a client: from its memory, an event and the time to its next memory, with trust bundle, leaves and due times."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from math import inf

from msgspec import Struct
from msgspec.structs import replace

from caserver.client.leaf import Identities, Leaf, TrustBundle
from caserver.client.model import leaves
from caserver.client.model.answer import RootsAnswer, Signing
from caserver.client.model.bundles import Bundles, learned
from caserver.client.model.chains import Anchors
from caserver.client.model.clocks import SKEW, Now, ServerClock
from caserver.client.model.leaves import Held, Service
from caserver.client.model.roots import STEP, KnownCA, ca_of, followed, handed_over
from caserver.client.model.stored import from_trust, revised, to_trust
from caserver.client.model.trust import Stamp
from caserver.common.text.times import format_time
from caserver.pki.bundle_list import BundleList

_NO_ROOTS, _NO_CA = TrustBundle("", ()), KnownCA("")


class Signed(Struct, frozen=True):
    """New leaves have arrived, and the listed roots accept them."""

    leaves: tuple[Leaf, ...]
    asked: Signing  # at the time of the order
    revisions: Mapping[str, str] = {}  # of their grants, by service


class Granted(Struct, frozen=True):
    """A server has named the present grants, after the last leaves arrived."""

    revisions: Mapping[str, str]  # by service; without those that the client may not have
    asked: str  # ``RootsAnswer.grants`` at the time of the question
    key_types: Mapping[str, str] = {}  # by service: the parameter set of ML-DSA; without those that need P-256


class Fetched(Struct, frozen=True):
    """A server has sent the bundles beside the roots."""

    answer: BundleList
    asked: RootsAnswer  # the roots at the time of the question


class Failed(Struct, frozen=True):
    """An order has failed."""

    chances: Mapping[str, float]  # a random number from 0 to 1 for each service
    retry_after: float | None = None  # seconds
    is_outage: bool = False


class Refused(Struct, frozen=True):
    """A server has shown roots that must not be used. The other clients refuse them, too, so this one is not late."""


Event = RootsAnswer | Signed | Granted | Fetched | Failed | Refused | None  # None: only time has passed


class Memory(Struct, frozen=True):
    """Everything that a client knows."""

    services: Mapping[str, Service]
    wanted: str = ""  # the user's trust domain
    ca: KnownCA | None = None  # of its leaves
    next_ca: KnownCA | None = None  # of the servers, if that is another one; it takes over with its first leaf
    last_answer: RootsAnswer | None = None
    answered_at: float = -inf  # monotonic
    has_missed: bool = False  # a part of the present handover, so other clients may have dropped the lost roots
    clock: ServerClock = ServerClock()
    started_at: float | None = None  # monotonic; of a new process, until it knows as much as the other clients
    due: Mapping[str, float] = {}  # monotonic time of the next order for each service
    identities: Identities = Identities()  # for the services; the version rises with each change
    grants: str | None = None  # the last ``RootsAnswer.grants`` with which the leaves were compared
    spreads: bool = True  # its orders over the reissue window

    def window_of(self, answer: RootsAnswer) -> float:
        """Return the seconds over which this client spreads its orders after a change."""
        return answer.window if self.spreads else 0.0

    @property
    def lacks_grants(self) -> bool:
        """Whether a grant may have changed since that comparison."""
        return self.last_answer is not None and self.last_answer.grants != self.grants

    @property
    def servers_ca(self) -> KnownCA:
        """The CA of the servers; an empty one if none is known."""
        return self.next_ca or self.ca or _NO_CA

    @property
    def lacks_bundles(self) -> bool:
        """Whether the servers may have other bundles than this client."""
        return self.last_answer is not None and self.last_answer.bundles != self.servers_ca.bundles_version

    @property
    def listed(self) -> TrustBundle:
        """The roots to which a new leaf must lead."""
        return self.servers_ca.listed

    @property
    def has_lost_root(self) -> bool:
        """Whether the trust bundle has a root that a restore has lost."""
        return self.ca is not None and self.ca.lost is not None


Step = Callable[[Memory, Event, Now], Memory]


def begin(
    services: Iterable[str],
    before: Identities | None,
    now: Now,
    *,
    wanted: str = "",
    renew: bool = False,
    reorder: bool = False,
    spreads: bool = True,
) -> Memory:
    """Return the first memory. ``before`` are the identities before a reload, or with version 0 those of a former process."""
    found = before or Identities()
    stamps = found.trust.stamps if found.trust else {}
    held = {
        name: Held.of(leaf, leaves.stored_stamp(leaf, stamps), is_unwanted=renew)
        for name, leaf in {**found.unused, **found.leaves}.items()
    }
    order_by = -inf if renew or reorder else inf
    memory = Memory(
        services={name: Service(waiting=held.get(name), order_by=order_by) for name in services},
        wanted=wanted,
        ca=_stored_ca(found, now),
        started_at=None if found.version else now.monotonic,
        identities=found,
        spreads=spreads,
    )
    memory = _decided(memory, now)
    return replace(memory, identities=replace(memory.identities, version=found.version + (before is not None)))


def step(memory: Memory, event: Event, now: Now) -> Memory:
    """Return the memory after an event; ClientError for roots that must not be used."""
    match event:
        case RootsAnswer():
            memory = _answered(memory, event, now)
        case Signed():
            memory = _signed(memory, event, now)
        case Granted():
            memory = _granted(memory, event, now)
        case Fetched():
            memory = _fetched(memory, event, now)
        case Failed():
            changed = {
                name: leaves.failed(memory.services[name], now, chance, event.retry_after, is_outage=event.is_outage)
                for name, chance in event.chances.items()
            }
            memory = replace(memory, services={**memory.services, **changed})
        case Refused():
            memory = replace(memory, started_at=None)
    return _decided(memory, now)


def check(memory: Memory, answer: RootsAnswer, now: Now) -> None:
    """Raise the ClientError with which ``step`` would refuse these roots."""
    followed(ca_of(answer, memory.ca, memory.wanted), answer, now, is_late=False)


def time_problem(memory: Memory, name: str, now: Now) -> str:
    """Return why a leaf of a service is invalid by the clock of the host or that of the servers; empty if none is."""
    service, time = memory.services.get(name, Service()), memory.clock.at(now)
    for each in filter(None, (service.used, service.waiting)):
        if not (each.is_valid(now.wall) and each.is_valid(time, SKEW)):
            begins, ends = format_time(each.issued.not_before), format_time(each.issued.not_after)
            clocks = f"; this host has {format_time(int(now.wall))}, the servers {format_time(int(time))}"
            remedy = f"{clocks}: set the wrong clock right" if abs(now.wall - time) > SKEW else ""
            return f"the leaf is valid only from {begins} to {ends}{remedy}"
    return ""


def root_problem(memory: Memory, name: str) -> str:
    """Return why other clients may reject the leaf of a service, although its own roots accept it; empty if they do not."""
    used = memory.services.get(name, Service()).used
    if memory.has_missed and used is not None and not used.is_listed:
        return "a restore has lost the root of the leaf, and other hosts may have dropped it; wait for the next leaf"
    return ""


def _answered(memory: Memory, answer: RootsAnswer, now: Now) -> Memory:
    """Return the memory after an answer with the roots; ClientError if they must not be used.

    Another CA waits in ``next_ca`` until its first leaf, so a client never trades a working identity for roots without a leaf.
    """
    memory = _resumed(memory, answer, now)
    before = ca_of(answer, memory.ca, memory.wanted)
    is_ours = before is memory.ca
    clock, jump = memory.clock.answered(answer.time, now), memory.clock.jump(answer.time, now)
    ca = followed(before, answer, now, is_late=_is_starting(memory, now) or jump > STEP)
    ca = _with_bundles(ca, None if is_ours else memory.next_ca, answer)
    if ca.lost is not None:
        time = min(now.wall, clock.at(now))  # either clock may be ahead
        ca = handed_over(ca, now, is_needed=_needs_lost_root(memory, ca, time))
    memory = replace(
        memory,
        services=_rescheduled(memory, answer, ca, now, has_jumped=abs(jump) > SKEW),
        ca=ca if is_ours else memory.ca,
        next_ca=None if is_ours else ca,
        last_answer=answer,
        answered_at=now.monotonic,
        has_missed=_has_missed_handover(memory, ca, jump, now),
        clock=clock,
        started_at=None,
    )
    return _with_evident_grants(memory, answer, now)


def _is_starting(memory: Memory, now: Now) -> bool:
    """Return whether this is the first answer of a process that has only just started."""
    return memory.started_at is not None and now.monotonic < memory.started_at + STEP


def _needs_lost_root(memory: Memory, ca: KnownCA, time: float) -> bool:
    """Return whether a leaf in use is valid at ``time`` and leads to no listed root. Dropping the lost roots would break it."""
    used = (each.used.issued for each in memory.services.values() if each.used)
    return any(leaf.not_after > time and not ca.listed.accepts(leaf) for leaf in used)


def _has_missed_handover(memory: Memory, ca: KnownCA, jump: float, now: Now) -> bool:
    """Return whether the client slept or was cut off during the present handover. Its peers may then reject its leaves."""
    if ca.lost is None:
        return False
    return memory.has_missed or max(jump, now.monotonic - memory.answered_at) > STEP


def _rescheduled(
    memory: Memory, answer: RootsAnswer, ca: KnownCA, now: Now, *, has_jumped: bool
) -> Mapping[str, Service]:
    """Return the services with the times of their next orders. ``memory`` is from before the answer."""
    services, last = memory.services, memory.last_answer
    if has_jumped:  # the machine has slept through each pause, or a wrong clock has caused the pause
        services = {name: replace(each, order_from=-inf) for name, each in services.items()}
    # The window varies with the fleet. A much shorter one follows a higher signing limit, and the servers expect it.
    if last and last.signing == answer.signing and memory.listed == ca.listed and 2 * answer.window >= last.window:
        return services
    window = memory.window_of(answer) if memory.started_at is None else 0.0  # a new process may end soon
    return {name: leaves.following(each, answer.signing, window, now) for name, each in services.items()}


def _with_evident_grants(memory: Memory, answer: RootsAnswer, now: Now) -> Memory:
    """Save the question for the grants if there is nothing to compare: the client has no leaf yet, or the CA no grants."""
    is_new = memory.grants is None and not any(each.newest for each in memory.services.values())
    if memory.lacks_grants and (is_new or not answer.grants):
        return _granted(memory, Granted(dict.fromkeys(memory.services, ""), answer.grants), now)
    return memory


def _granted(memory: Memory, event: Granted, now: Now) -> Memory:
    # After a start, no wait is needed.
    window = memory.window_of(memory.last_answer) if memory.last_answer and memory.grants is not None else 0.0
    services = {
        name: leaves.granted(each, event.revisions.get(name), event.key_types.get(name, ""), window, now)
        for name, each in memory.services.items()
    }
    return replace(memory, services=services, grants=event.asked)


def _with_bundles(ca: KnownCA, next_ca: KnownCA | None, answer: RootsAnswer) -> KnownCA:
    """Return the CA with its bundles. Each answer rebuilds a CA that has no leaf yet; ``next_ca`` is its former value."""
    if next_ca is not None and next_ca.is_same_ca(answer):
        ca = replace(ca, bundles=next_ca.bundles, bundles_version=next_ca.bundles_version)
    return ca if answer.bundles else replace(ca, bundles=Bundles(removed=ca.bundles.removed), bundles_version="")


def _fetched(memory: Memory, event: Fetched, now: Now) -> Memory:
    ca = memory.servers_ca
    if not (
        memory.last_answer and memory.last_answer.bundles and ca.is_same_ca(event.asked)
    ):  # the servers have changed since
        return memory
    time = max(now.wall, memory.clock.at(now))  # either clock may be behind
    ca = replace(ca, bundles=learned(ca.bundles, event.answer, time), bundles_version=event.asked.bundles)
    return replace(memory, next_ca=ca) if memory.next_ca else replace(memory, ca=ca)


def _stored_ca(found: Identities, now: Now) -> KnownCA | None:
    return replace(from_trust(found.trust, found.bundle, now), bundles=found.bundles) if found.trust else None


def _resumed(memory: Memory, answer: RootsAnswer, now: Now) -> Memory:
    """Read a stored handover again at the first answer, by the clock that is nearer to it. The other one may be wrong."""
    trust = memory.identities.trust
    if memory.last_answer is not None or trust is None or (saved := trust.handover) is None:
        return memory
    time = min(now.wall, answer.time, key=lambda each: abs(each - saved.move_at))
    return replace(memory, ca=_stored_ca(memory.identities, Now(now.monotonic, time)))


def _signed(memory: Memory, event: Signed, now: Now) -> Memory:
    services, answer = dict(memory.services), memory.last_answer
    if memory.next_ca is not None:
        foreign = (name for name, each in services.items() if not (each.used and each.used.is_listed))
        services |= {name: replace(services[name], used=None, waiting=None) for name in foreign}
    for leaf in event.leaves:
        stamp = Stamp(event.asked.naming, event.revisions.get(leaf.service, ""))
        service = leaves.received(services[leaf.service], leaf, stamp, now)
        if answer is not None and answer.signing != event.asked:  # perhaps the former root has signed it
            service = leaves.following(service, answer.signing, memory.window_of(answer), now)
        services[leaf.service] = service
    clock = memory.clock.signed(event.leaves[0].not_before, now)
    return replace(memory, services=services, ca=memory.next_ca or memory.ca, next_ca=None, clock=clock)


def _decided(memory: Memory, now: Now) -> Memory:
    """Derive trust bundle, leaves and due times."""
    ca, time, identities = memory.ca or memory.next_ca, memory.clock.at(now), memory.identities
    if (
        ca is not None and memory.last_answer is not None and not (memory.ca and memory.next_ca)
    ):  # a server has confirmed it
        news = () if ca.bundles.partners == identities.bundles.partners else (ca.bundles.partners,)
        trust = revised(to_trust(memory.ca, memory.clock.ahead(now)), identities.trust, *news) if memory.ca else None
        identities = Identities(identities.version, ca.bundle, identities.leaves, trust, bundles=ca.bundles)
    offered = memory.last_answer.intermediates if memory.last_answer else None
    anchors = Anchors(identities.bundle or _NO_ROOTS, memory.listed, offered)
    services = {name: leaves.chosen(each, anchors, now, time) for name, each in memory.services.items()}
    used = {name: each.used.presented for name, each in services.items() if each.used}
    unused = {name: each.waiting.issued for name, each in services.items() if each.waiting and not each.used}
    trust = identities.trust and replace(identities.trust, stamps=leaves.stamps_of(services.values()))
    identities = replace(identities, leaves=used, unused=unused, trust=trust)
    identities = replace(identities, version=identities.version + (identities != memory.identities))
    lost = ca.lost if ca else None
    due = {name: leaves.due_at(each, lost, now, time) for name, each in services.items()}
    return replace(memory, services=services, due=due, identities=identities)
