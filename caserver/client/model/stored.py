"""The memory across a restart: its stored form, and the part that the files of services may supply.

A service may be able to change its files. So they supply the bytes of known roots, and never add one.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from statistics import mode

from msgspec import Struct
from msgspec.structs import replace

from caserver.client.leaf import Foreign, Identities, Leaf, TrustBundle, foreign_of
from caserver.client.model.answer import fingerprint
from caserver.client.model.bundles import Bundles, narrowed
from caserver.client.model.clocks import Now
from caserver.client.model.roots import STEP, Barred, KnownCA, Listed, Lost, Record, Removed
from caserver.client.model.trust import Handover, Trust

_REVISIONS_MAX = 16  # older files count as newer, which can only take roots away


class Files(Struct, frozen=True):
    """The identity in the files of a service."""

    leaf: Leaf
    bundle: TrustBundle
    is_unchanged: bool  # since the agent wrote them, as far as it can tell
    revision: str  # of ``Trust`` at that time; empty if it is unknown
    foreign: Foreign = ()

    def may_be_newer(self, trust: Trust) -> bool:
        """Return whether the agent may have written the files after it stored ``trust``."""
        if self.revision and self.revision != trust.revision:
            is_withdrawn = (fingerprint(der).startswith(trust.withdrawn) for der in self.bundle.roots)
            return self.revision not in trust.revisions and not any(is_withdrawn)
        return self.is_unchanged and not any(map(trust.has_dropped, self.bundle.roots))


def to_trust(ca: KnownCA, offset: float) -> Trust:
    """Return the stored form of a CA. ``offset`` turns monotonic times into epoch seconds."""
    barred, lost = ca.having(Barred), ca.lost
    return Trust(
        trust_domain=ca.trust_domain,
        roots=ca.trusted,
        index=ca.index,
        origin=ca.origin,
        removed={name: each.index for name, each in ca.having(Removed).items()},
        withdrawn=tuple(barred),
        named={name: each.at for name, each in barred.items() if each.at is not None},
        restored=ca.restored,
        returns=dict(ca.returns),
        handover=Handover(lost.move_at + offset, lost.drop_at + offset, lost.window, lost.is_final) if lost else None,
    )


def revised(trust: Trust, before: Trust | None, *news: object) -> Trust:
    """Return ``trust`` with its revisions. A counter would begin again in an agent that runs without the state file.

    ``news`` are other changes that reach the files of services.
    """
    before = before or Trust("")
    if before.revisions and trust.roots == before.roots and not news:
        return replace(trust, revisions=before.revisions)
    history = before.revision, trust.index, trust.restored, trust.withdrawn, sorted(trust.roots), *news
    name = fingerprint(repr(history).encode())[:16]
    return replace(trust, revisions=(*before.revisions, name)[-_REVISIONS_MAX:])


def from_trust(trust: Trust, bundle: TrustBundle | None, now: Now) -> KnownCA:
    """Return a stored CA. The form does not say which roots are lost, so all count as lost until a server lists them."""
    trusted: Record = Listed()
    if saved := trust.handover:
        offset = max(now.wall, saved.move_at - STEP) - now.monotonic  # it began before now, whatever the clocks say
        trusted = Lost(saved.move_at - offset, saved.drop_at - offset, saved.window, saved.is_final)
    others = {name: Removed(at) for name, at in trust.removed.items()} | dict.fromkeys(sorted(trust.roots), trusted)
    records: dict[str, Record] = {name: Barred(trust.named.get(name)) for name in trust.withdrawn}
    records |= {name: each for name, each in others.items() if not name.startswith(trust.withdrawn)}
    known = {fingerprint(der): der for der in (bundle.roots if bundle else ()) if fingerprint(der) in trust.roots}
    return KnownCA(trust.trust_domain, trust.origin, records, known, trust.index, trust.restored, trust.returns)


def recalled(running: Identities, saved: Identities, services: Mapping[str, Files | None]) -> Identities:
    """Return the identities to begin with: from before a reload, from the state file, and from the files of all services.

    Neither stale files nor a stale state file bring a withdrawn root back, and no service adds a root for the others.
    """
    files = {name: each for name, each in services.items() if each}
    trust = running.trust or saved.trust or _guessed(files)
    if trust is None:
        return running
    files = _of_trust_domain(files, trust)
    bundles = _recalled_bundles(running, saved, trust, files)
    leaves = _recalled_leaves(running, saved, trust, files)
    if not trust.index:  # no server has shown roots
        return Identities(running.version, _common_bundle(services, files), leaves, trust, bundles=bundles)
    if running.trust and running.bundle:  # a reload
        return Identities(running.version, running.bundle, leaves, trust, running.untouched, bundles=bundles)
    trust, bundle, untouched = _recalled_roots(saved, trust, files)
    return Identities(running.version, bundle, leaves, trust, untouched, bundles=bundles)


def _of_trust_domain(files: Mapping[str, Files], trust: Trust) -> dict[str, Files]:
    return {name: each for name, each in files.items() if each.leaf.trust_domain == trust.trust_domain}


def _recalled_leaves(
    running: Identities, saved: Identities, trust: Trust, files: Mapping[str, Files]
) -> dict[str, Leaf]:
    """Return a leaf of our trust domain for each service that has one. Of its four sources, the later one wins."""
    in_files = {name: each.leaf for name, each in files.items()}
    found = {**running.unused, **saved.leaves, **in_files, **running.leaves}
    return {name: leaf for name, leaf in found.items() if leaf.trust_domain == trust.trust_domain}


def _common_bundle(services: Iterable[str], files: Mapping[str, Files]) -> TrustBundle | None:
    """Return the roots that every service already has in its files. If they differ, one service may have added a root."""
    found = {files[name].bundle if name in files else None for name in services}
    return found.pop() if len(found) == 1 else None


def _recalled_roots(
    saved: Identities, trust: Trust, files: Mapping[str, Files]
) -> tuple[Trust, TrustBundle | None, frozenset[str]]:
    """Return the trust and its bundle after a restart, and the services whose files stay until a server answers.

    After a full disk, the state file may be older than the files of services. So only the roots that all newer files
    have stay trusted: any other root may have been withdrawn since.
    """
    newer = {name: {*each.bundle.roots} for name, each in files.items() if each.may_be_newer(trust)}
    common = trust.roots.intersection(*(map(fingerprint, each) for each in newer.values()))
    if common and common != trust.roots:  # forget the other roots, or a later start could bring them back
        trust = revised(replace(trust, roots=common), trust)
    roots = _certificates_of(common, saved, files)
    untouched = frozenset(name for name, each in newer.items() if each != {*roots})
    return trust, TrustBundle(trust.trust_domain, roots) if roots else None, untouched


def _certificates_of(names: frozenset[str], saved: Identities, files: Mapping[str, Files]) -> tuple[bytes, ...]:
    """Find the roots with these fingerprints. Any file may supply them, because a fingerprint fixes the bytes."""
    sources = filter(None, (saved.bundle, *(each.bundle for each in files.values())))
    offered = dict.fromkeys(der for each in sources for der in each.roots)
    return tuple(der for der in offered if fingerprint(der) in names)


def _recalled_bundles(running: Identities, saved: Identities, trust: Trust, files: Mapping[str, Files]) -> Bundles:
    """Return the bundles to begin with. Foreign files that may be newer stay, and never add a root to them."""
    bundles = running.bundles if running.trust else saved.bundles
    newer = {name: each.foreign for name, each in files.items() if not trust.index or each.may_be_newer(trust)}
    for name, foreign in () if running.trust else newer.items():
        bundles = narrowed(bundles, name, {each.trust_domain: each.roots for each in foreign})
    untouched = frozenset(name for name, foreign in newer.items() if foreign != foreign_of(bundles, [name]))
    return replace(bundles, untouched=untouched)


def _guessed(files: Mapping[str, Files]) -> Trust | None:
    """Return the CA of the files. That only serves to refuse servers of another one."""
    sound = (each.bundle for each in files.values() if each.bundle.accepts(each.leaf))
    roots = frozenset(fingerprint(der) for each in sound for der in each.roots)
    return Trust(mode(each.leaf.trust_domain for each in files.values()), roots) if files else None
