"""A client's memory of its CA: one record for each root. The trust bundle is the listed and the lost roots.

A client stays with its CA, and does not go back to a root that this CA has removed. That guards against mistakes, such as an
empty cluster at the usual address. Only HTTPS guards against a server that lies.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from enum import Flag, auto

from msgspec import Struct
from msgspec.structs import replace

from caserver.client.client import ClientError
from caserver.client.leaf import TrustBundle
from caserver.client.model.answer import DEV, Root, RootsAnswer
from caserver.client.model.bundles import Bundles
from caserver.client.model.clocks import Now

REMOVED_MAX = 256  # barred roots that a client remembers, as many as a cluster names; the same for removed ones
STEP = 45.0  # seconds in which every client learns of a change, also one whose server hangs
LATE_STEP = 8.0  # the same with healthy servers; a late client may be rejected while it waits
_SETTLED = 600.0  # seconds after the NotBefore of a root, from which all running clients have moved to it


class Listed(Struct, frozen=True):
    """The servers list the root."""


class Lost(Struct, frozen=True):
    """A restore has lost the root, and leaves may still need it. Times are monotonic.

    Every client first trusts the lost and the restored roots, and keeps its leaves. It replaces them when all clients have
    both, and drops the lost root when all have new leaves.
    """

    move_at: float  # replace no leaf before
    drop_at: float
    window: float  # seconds after ``move_at`` over which new leaves are spread
    is_final: bool  # otherwise the root stays as long as a leaf of this client needs it


class Removed(Struct, frozen=True):
    """The root has left a cluster that does not name its withdrawals. Only a later activation brings it back."""

    index: int


class Barred(Struct, frozen=True):
    """The root stays away, unless the servers count a new return of it."""

    at: float | None  # epoch seconds of its withdrawal; None if it only may have cross-signed a withdrawn root


Record = Listed | Lost | Removed | Barred


class News(Flag):
    """Events since the last answer that concern roots which are not listed any more."""

    RESTORE = auto()
    WITHDRAWAL = auto()  # or a cluster that would not tell


class KnownCA(Struct, frozen=True):
    """One CA, as a client knows it."""

    trust_domain: str
    origin: str = ""
    records: Mapping[str, Record] = {}  # by fingerprint, oldest first; servers name only the beginning of a barred one
    certificates: Mapping[str, bytes] = {}  # DER of trusted roots; after a start, some may be missing
    index: int = 0  # at which the listed roots were first seen; 0 if no server has shown them
    restored: int | None = None  # as in ``RootsAnswer``
    returns: Mapping[str, int] = {}  # as in ``RootsAnswer``; the highest counts so far
    bundles: Bundles = Bundles()
    bundles_version: str | None = None  # the ``RootsAnswer.bundles`` for which they were fetched; None after a start

    @property
    def trusted(self) -> frozenset[str]:
        """The fingerprints of the trust bundle."""
        return frozenset((*self.having(Listed), *self.having(Lost)))

    @property
    def bundle(self) -> TrustBundle:
        """The roots for services."""
        return TrustBundle(self.trust_domain, tuple(self.certificates.values()))

    @property
    def listed(self) -> TrustBundle:
        """The roots that all clients have, or soon will."""
        names = self.having(Listed)
        return TrustBundle(self.trust_domain, tuple(der for name, der in self.certificates.items() if name in names))

    @property
    def lost(self) -> Lost | None:
        """The record of the lost roots; they share their deadlines."""
        return next(iter(self.having(Lost).values()), None)

    def having[R: Record](self, kind: type[R]) -> dict[str, R]:
        """Return the records of one kind."""
        return {name: each for name, each in self.records.items() if isinstance(each, kind)}

    def record(self, name: str) -> Record | None:
        """Return the record of a fingerprint, or of its beginning."""
        return next((each for key, each in self.records.items() if _is_same(key, name)), None)

    def has_dropped(self, name: str) -> bool:
        """Return whether the CA has withdrawn a root, or may have."""
        return isinstance(self.records.get(name) or self.record(name), Removed | Barred)

    def is_same_ca(self, answer: RootsAnswer) -> bool:
        """Return whether an answer is of this CA, at any time of its life."""
        return answer.is_of(self.trust_domain, self.origin, self.trusted, lambda root: self.has_dropped(root.name))


def ca_of(answer: RootsAnswer, ours: KnownCA | None, wanted: str) -> KnownCA:
    """Return ``ours``, or a new CA to which the client may move; otherwise ClientError. ``wanted`` is the user's trust domain."""
    if wanted and answer.trust_domain != wanted:
        # A setting that has worked is right. Changing it would move the host to servers that have lost their data.
        has_worked = ours is not None and ours.trust_domain == wanted
        remedy = "restore a backup there, or correct" if has_worked else "correct that setting on this host, or"
        raise ClientError(
            f'the server has the trust domain {answer.trust_domain}, but trust_domain is "{wanted}"; '
            f"{remedy} the address of the servers"
        )
    if ours is not None and ours.is_same_ca(answer):
        return ours
    if ours is None or ours.origin == answer.origin == DEV or (wanted and wanted != ours.trust_domain):
        return KnownCA(answer.trust_domain, answer.origin)
    if answer.trust_domain == ours.trust_domain:
        raise ClientError(f"the server has another CA for the trust domain {ours.trust_domain}; restore a backup there")
    raise ClientError(
        f"the server has the trust domain {answer.trust_domain} instead of {ours.trust_domain}; "
        f'restore a backup there, or accept it with trust_domain = "{answer.trust_domain}"'
    )


def classify(ca: KnownCA, answer: RootsAnswer) -> News:
    """Return the events between the last answer and this one."""
    news = News(0)
    if answer.is_restored_since(ca.index, ca.restored):
        news |= News.RESTORE
    if answer.withdrawn is None or not all(map(ca.has_dropped, answer.withdrawn)):
        news |= News.WITHDRAWAL
    return news


def followed(ca: KnownCA, answer: RootsAnswer, now: Now, *, is_late: bool) -> KnownCA:
    """Return the CA after one of its answers; ClientError if it signs with a root that it has removed.

    So neither a late server nor an old backup makes a client trust a withdrawn root again.
    ``is_late`` means that the client did not run just before, so others may have known the news for long, or not at all.
    """
    ca, answer = _after_returns(ca, answer)
    marked = _with_bars(ca, _newly_barred(ca, answer, now))
    listed = _acceptable_roots(marked, answer)
    unlisted = _record_of_unlisted(ca, answer, listed.keys(), now, is_late=is_late)
    # The same roots keep their first index. Otherwise the lower index of a late server would look like a restore.
    has_same_roots = bool(ca.index) and listed.keys() == ca.trusted
    after = replace(
        ca,
        origin=ca.origin if answer.origin in ("", DEV) else answer.origin,  # a backup may be tried out with -dev
        records=_next_records(marked, answer, listed.keys(), unlisted),
        index=min(ca.index, answer.index) if has_same_roots else answer.index,
        restored=answer.restored,
    )
    certificates = listed | {name: der for name, der in ca.certificates.items() if name in after.trusted}
    # The same roots keep their order; otherwise every service would reload.
    return after if certificates == ca.certificates else replace(after, certificates=certificates)


def _with_bars(ca: KnownCA, barred: Mapping[str, Barred]) -> KnownCA:
    """Return the CA with further barred roots. A bar replaces any other record of its root."""
    others = {name: each for name, each in ca.records.items() if not name.startswith(tuple(barred))}
    return replace(ca, records={**others, **barred})


def _acceptable_roots(ca: KnownCA, answer: RootsAnswer) -> dict[str, bytes]:
    """Return the roots of an answer that are neither barred nor removed, by fingerprint.

    ClientError if the active root is not among them: the client would trade its working leaves for rejected ones.
    """
    listed = {each.name: each.der for each in answer.roots if _may_be_listed(ca.record(each.name), each)}
    if answer.active.name not in listed:
        raise ClientError(
            f"the server signs with {answer.active}, which the CA has removed since; "
            "after a restore, distrust and withdraw that root again"
        )
    return listed


def _record_of_unlisted(
    ca: KnownCA, answer: RootsAnswer, listed: Collection[str], now: Now, *, is_late: bool
) -> Lost | Removed | None:
    """Return the next record of the trusted roots that an answer lacks; None if the client drops them without a record."""
    if answer.withdrawn is None:  # this cluster does not name its withdrawals, so any missing root may be withdrawn
        return Removed(answer.index) if answer.index > ca.index else None  # an older state has removed nothing
    news = classify(ca, answer)
    if News.WITHDRAWAL in news and not _repeats_withdrawal(ca, answer, is_late=is_late):
        return None  # the withdrawal may mean a lost root, which the cluster cannot name
    if News.RESTORE not in news:
        return ca.lost  # a handover goes on; without a handover, the root was retired
    # A restore has lost these roots, but peers still have leaves below them.
    if ca.trusted.issuperset(listed):  # no client needs time to learn a restored root
        return _lost(now, 0.0, answer.window, news)
    return _lost(now, LATE_STEP if is_late else STEP, answer.window, news)


def _next_records(
    ca: KnownCA, answer: RootsAnswer, listed: Collection[str], unlisted: Lost | Removed | None
) -> dict[str, Record]:
    """Return all records after an answer. Each trusted root that is not ``listed`` gets the record ``unlisted``."""
    absent: dict[str, Record] = {**ca.having(Removed)}
    if unlisted is not None:
        absent |= dict.fromkeys(sorted(ca.trusted.difference(listed)), unlisted)
    return {**_latest(ca.having(Barred), answer.withdrawn or ()), **_latest(absent), **dict.fromkeys(listed, Listed())}


def handed_over(ca: KnownCA, now: Now, *, is_needed: bool) -> KnownCA:
    """Drop the lost roots when their time is over. ``is_needed``: a valid leaf of this client leads to no listed root."""
    lost, names = ca.lost, ca.having(Lost)
    if lost is None:
        return ca
    if is_needed and not lost.is_final:  # the servers may be unable to sign
        lost = replace(lost, drop_at=max(lost.drop_at, now.monotonic + STEP))
    if now.monotonic < lost.drop_at:
        return replace(ca, records={**ca.records, **dict.fromkeys(names, lost)})
    return replace(
        ca,
        records={name: each for name, each in ca.records.items() if name not in names},
        certificates={name: der for name, der in ca.certificates.items() if name not in names},
    )


def _after_returns(ca: KnownCA, answer: RootsAnswer) -> tuple[KnownCA, RootsAnswer]:
    """Return the CA without the bars that a return has ended, and the answer without withdrawals from before a return.

    The count orders withdrawals and returns of one root, whatever a backup, a late server or a clock says.
    """
    new = {name: count for name, count in answer.returns.items() if count > ca.returns.get(name, 0)}
    if new:
        ended = {name for name in ca.having(Barred) if name.startswith(tuple(new))}
        records = {name: each for name, each in ca.records.items() if name not in ended}
        ca = replace(ca, records=records, returns={**ca.returns, **new})
    if ca.returns and answer.withdrawn:
        barred = ca.having(Barred)
        current = (
            name
            for name in answer.withdrawn
            if name in barred or answer.returns.get(name, 0) >= ca.returns.get(name, 0)
        )
        answer = replace(answer, withdrawn=tuple(current))
    return ca, answer


def _lost(now: Now, wait: float, window: float, news: News) -> Lost:
    spread = window if wait == STEP else 0.0  # only clients that wait together would all ask at once
    return Lost(now.monotonic + wait, now.monotonic + 2 * STEP + window, spread, News.WITHDRAWAL in news)


def _may_be_listed(record: Record | None, root: Root) -> bool:
    if isinstance(record, Removed):
        return root.active and root.modify_index > record.index
    return not isinstance(record, Barred)


def _newly_barred(ca: KnownCA, answer: RootsAnswer, now: Now) -> dict[str, Barred]:
    """Return new withdrawals, and the roots that a backup from before one brings back: they may accept the stolen key."""
    # Either clock may be wrong, but a withdrawal follows the creation of the root that replaces the withdrawn one.
    at, forgotten = max(min(answer.time, now.wall), answer.active.not_before + 1), _forgotten_at(ca, answer)
    saved = (
        each for each in answer.roots if each.create_index < (answer.restored or 0) and each.not_before < forgotten
    )
    withdrawn = {name: Barred(at) for name in answer.withdrawn or () if name not in ca.records}
    known = (*ca.trusted, *ca.having(Barred), *withdrawn)
    return withdrawn | {each.name: Barred(None) for each in saved if not each.name.startswith(known)}


def _forgotten_at(ca: KnownCA, answer: RootsAnswer) -> float:
    """Return the time of the latest withdrawal that a new restore lacks; 0 if there is none."""
    barred = ca.having(Barred) if News.RESTORE in classify(ca, answer) else {}
    return answer.latest_lacking({name: each.at or 0.0 for name, each in barred.items()})


def _repeats_withdrawal(ca: KnownCA, answer: RootsAnswer, *, is_late: bool) -> bool:
    """Return whether a withdrawal may only repeat one that the backup lacks, while other clients still move.

    Any other withdrawal ends the trust in lost roots at once: a cluster cannot name a root that it has lost.
    """
    if not _forgotten_at(ca, answer) or (is_late and answer.active.not_before + _SETTLED < answer.time):
        return False
    return not any(name.startswith(answer.withdrawn or ()) for name in ca.trusted)


def _latest(records: Mapping[str, Record], named: Collection[str] = ()) -> dict[str, Record]:
    """Forget the oldest records beyond the limit. Those that the servers still name go last: they may be compromised."""
    if len(records) <= REMOVED_MAX:
        return dict(records)
    kept = {*sorted(records, key=frozenset(named).__contains__)[-REMOVED_MAX:]}
    return {name: each for name, each in records.items() if name in kept}


def _is_same(one: str, other: str) -> bool:
    return one.startswith(other) or other.startswith(one)
