"""Decides from the records in ``contacts`` whether a process is connected. Pure functions.

A process is away only if all servers could have seen it. Otherwise an election would let ``-skip-away`` cut off a
whole fleet.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from enum import StrEnum
from math import inf

from msgspec import Struct, field
from msgspec.structs import replace

from caserver.pki.effect_report import ANNOUNCED
from caserver.server.holders.contacts import ContactRecord, reader_of
from caserver.server.holders.identity import Holder
from caserver.server.holders.reported import GRACE


class Presence(StrEnum):
    """Whether the agent of a holder is in contact with the servers."""

    CONNECTED = "connected"
    UNKNOWN = "unknown"  # it may not have reconnected yet, or the servers cannot tell it from another client
    AWAY = "away"  # its programs may still run
    GONE = "gone"  # its machine has said that it shuts down, or an operator has dismissed it


_RANKS = {presence: rank for rank, presence in enumerate(Presence)}


class LastSeen(Struct, frozen=True, gc=False):
    """The contacts of one process, or of several together."""

    presence: Presence = Presence.AWAY
    last_at: int = 0  # epoch seconds; of the last contact, unless it is connected
    called_at: float = 0.0  # like ``Receipt.at``; when it has last begun a contact

    def joined(self, other: LastSeen | None) -> LastSeen:
        """Return both as one: it is as present as the more present of them."""
        if other is None:
            return self
        presence = min(self.presence, other.presence, key=_RANKS.__getitem__)
        return LastSeen(presence, max(self.last_at, other.last_at), max(self.called_at, other.called_at))


class Coverage(Struct, frozen=True):
    """How far this server can tell that a process is not connected. By default it cannot."""

    heard: Collection[str] = ()  # the processes of servers whose records are all here
    lost_for: Mapping[str, float] = {}  # seconds since other such processes were last linked
    is_whole: bool = False  # there is a leader, and each linked server records contacts and has answered
    calm_for: float = inf  # seconds since the latest start, election or restore

    @property
    def known_in(self) -> float:
        """Seconds until all agents could reconnect."""
        return max(0.0, GRACE - min([self.calm_for, *self.lost_for.values()]))

    def of_record(self, record: ContactRecord, now: int) -> LastSeen:
        """Return what one record shows. A contact with a lost server ends without a record."""
        if record.left_at or record.process in self.heard:
            presence = Presence.AWAY if record.left_at else Presence.CONNECTED
            return LastSeen(presence, record.left_at, record.began_at)
        if (lost_for := self.lost_for.get(record.process)) is None:
            return LastSeen(Presence.AWAY, int(record.at), record.began_at)
        return LastSeen(Presence.AWAY if lost_for >= GRACE else Presence.UNKNOWN, now - int(lost_for), record.began_at)

    def has_had_time(self, last_seen: LastSeen, now: int) -> bool:
        """Return whether a process could have called since the latest start, election or restore."""
        return self.calm_for >= GRACE or now - self.calm_for < last_seen.last_at <= now

    def checked(self, last_seen: LastSeen, now: int) -> LastSeen:
        """Return a result that says "away" only if the process has had the chance to call."""
        if last_seen.presence is not Presence.AWAY or (self.is_whole and self.has_had_time(last_seen, now)):
            return last_seen
        return replace(last_seen, presence=Presence.UNKNOWN)


class LastSeenTable(Struct):
    """The records of all servers, joined for each process."""

    named: dict[tuple[Holder, str], LastSeen] = field(default_factory=dict)  # by ``at_any_address`` and reporter
    lists: dict[tuple[Holder, str], ContactRecord] = field(default_factory=dict)  # the latest list of services of each
    unnamed: dict[Holder, LastSeen] = field(default_factory=dict)  # older agents and other clients; also by owner
    hosts: dict[str, LastSeen] = field(default_factory=dict)  # by ID
    waiting: dict[Holder, list[ContactRecord]] = field(default_factory=dict)  # the lasting contacts of named processes

    def add(self, record: ContactRecord, holder: Holder, last_seen: LastSeen) -> None:
        """Enter a record of this holder."""
        if holder.host_id:
            self.hosts[holder.host_id] = last_seen.joined(self.hosts.get(holder.host_id))
        if not record.reporter:
            for caller in (holder, holder.owner):
                self.unnamed[caller] = last_seen.joined(self.unnamed.get(caller))
            return
        if last_seen.presence is Presence.CONNECTED:
            self.waiting.setdefault(holder, []).append(record)
        key = holder.at_any_address, record.reporter
        self.named[key] = last_seen.joined(self.named.get(key))
        if record.listed_at and record.listed_at >= self.lists.get(key, record).listed_at:
            self.lists[key] = record

    def agents(self) -> dict[Holder, dict[str, Presence]]:
        """Return the presence of the agents, by ``at_any_address`` of the holder and then by reporter."""
        found = dict[Holder, dict[str, Presence]]()
        for (holder, reporter), last_seen in self.named.items():
            if ANNOUNCED.fullmatch(reporter):
                found.setdefault(holder, {})[reporter] = last_seen.presence
        return found

    def follows(self, holder: Holder, service: str, *, from_cache: bool) -> bool:
        """Return whether a connected process waits for the next cached leaf, or may yet report on a leaf of its own."""
        waiting = self.waiting.get(holder, ())
        if from_cache:
            return any(record.reporter == reader_of(service) for record in waiting)
        agents = (record for record in waiting if ANNOUNCED.fullmatch(record.reporter))
        return any(not record.listed_at or service in record.services for record in agents)

    def of_unnamed(self, holder: Holder, *, is_latest: bool) -> LastSeen | None:
        """Return the contacts of a client that names only its token in its queries.

        They are its own if it is the latest process of a host, or the latest one at their address. Otherwise they only may be.
        """
        own = self.unnamed.get(holder.owner if holder.host_id and is_latest else holder)
        if own is not None and is_latest:
            return own
        shared = own or (self.unnamed.get(holder.owner) if holder.name else None)
        return LastSeen(Presence.UNKNOWN) if shared and shared.presence is not Presence.AWAY else None
