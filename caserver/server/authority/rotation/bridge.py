"""Step 1 of a rotation: plan the change. This part decides how proxies get from the active root to the next one.

It is the only such decision. The plan makes it for the root that it expects, and step 3 for the root that was created.

A return to a listed root needs no cross-signature if the path length allows none, or if a third root is listed. The plan
then warns that programs which have only a later root reject the leaves.
"""

from __future__ import annotations

from datetime import UTC, datetime

from msgspec import Struct

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.times import format_time
from caserver.errors import InvalidConfig
from caserver.pki.certificates import load_certificate
from caserver.pki.chain import intermediates_for, same_authority
from caserver.pki.post_quantum.parameters import MLDSA
from caserver.remedies import outside, run
from caserver.server.authority.rotation.path_limits import path_refusal, serial_refusal
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.state.stored.model import CARoot, CAState, RootID
from caserver.server.state.views.lifecycle import linked_roots
from caserver.server.state.views.lineage import Lineage, lineage
from caserver.server.state.views.links import NewChains, link_ttl

_FORCE = "ForceWithoutCrossSigning = true (-force-without-cross-signing)"


class Bridge(Struct, frozen=True, kw_only=True):
    """The way from a new root to the active one."""

    links: tuple[str, ...] = ()  # certificates of the operator that lead there
    signer: str | None = None  # the certificate that cross-signs
    warnings: tuple[Note, ...] = ()

    @property
    def is_promised(self) -> bool:
        """Whether proxies that know only the active root must accept new leaves."""
        return isinstance(self, Given | CrossSign)

    @property
    def needs_old_key(self) -> bool:
        """Whether the present issuer must sign: a cross-signature, or a leaf for the proof."""
        return self.is_promised or (isinstance(self, SameRoot) and self.is_compared)


class SameRoot(Bridge, frozen=True, kw_only=True):
    """The root stays, with another provider or chain."""

    is_compared: bool = False  # every former root that accepts the present chain must accept the new one


class Given(Bridge, frozen=True, kw_only=True):
    """The operator's certificates lead to the active root, or both roots have the same name and key."""


class CrossSign(Bridge, frozen=True, kw_only=True):
    """The top key of the active root signs the new root."""

    until: int  # NotAfter


class Without(Bridge, frozen=True, kw_only=True):
    """Proxies need the new root first."""


def bridge(
    state: CAState, new: Lineage, wanted: CAConfiguration, now: int, *, distrusts: RootID, force: bool = False
) -> Bridge:
    """Decide the way to ``new``; InvalidConfig if it would break leaves, unless the operator has accepted that.

    ``force``: the operator accepts a failed proof, so names that a listed root excludes are left to the proof.
    """
    active = state.active_root
    if active is None:
        return Without()
    found = _first_choice(state, active, new, wanted, now)
    if wanted.force_without_cross_signing:
        return found
    _require_begun(state, active, new, now)
    refusal = serial_refusal(new) if found.is_promised or NewChains(state, active).carried_until(now) else None
    refusal = refusal or (path_refusal(state, new, found.signer, now, names=not force) if found.is_promised else None)
    # OpenSSL follows only the first link of a root. A new one would hide the way to a third root, or make it too long.
    has_third = any(not root.active and root.id != new.root_id for root in linked_roots(state, now))
    if (refusal or has_third) and (plain := plain_return(state, new, found.links)):
        return plain
    if refusal is None:
        return found
    if not distrusts:
        raise InvalidConfig(f"{refusal}, or accept that with {_FORCE}")
    override = run("rotate -force-without-cross-signing").then(outside(f"distrust {distrusts}"))
    raise InvalidConfig(refusal).with_remedy(override.given("only if you accept that"))


def same_root(active: CARoot, new: Lineage, wanted: CAConfiguration, now: int) -> SameRoot:
    """Return the way to another issuer below the active root. An operator's chain may have other limits than the present one."""
    old = lineage(active)
    is_given = wanted.root_cert is not None and wanted.provider == active.provider and new.chain != old.chain
    return SameRoot(is_compared=is_given and not wanted.force_without_cross_signing and now < old.usable_until)


def plain_return(state: CAState, new: Lineage, links: tuple[str, ...] = ()) -> Without | None:
    """Return the way back to a former root, if an external root may leave no room for a cross-signature.

    Every trust bundle since its first activation has that root, so only programs with a copy of another root are affected.
    """
    former = state.root(new.root_id)
    if former is None or former.active or not any(root.below for root in state.roots):
        return None
    warning = Note(
        NoteCode.NO_ROOM_TO_CROSS_SIGN,
        f"the chain below an external root leaves no room to cross-sign the root {former.id}; the trust bundle has it, but "
        "programs with only a copy of a later root reject new leaves",
        root=former.id,
    )
    return Without(links=links, warnings=(warning,))


def _first_choice(state: CAState, active: CARoot, new: Lineage, wanted: CAConfiguration, now: int) -> Bridge:
    """Return the way that the active root and the operator allow, whatever the limits of the listed roots."""
    if active.id == new.root_id:
        return same_root(active, new, wanted, now)
    old = lineage(active)
    given = _given_links(old, new, now)
    if active.key_type == MLDSA and (former := state.root(new.root_id)) and former.key_type != MLDSA:
        warning = Note(
            NoteCode.MLDSA_DOES_NOT_CROSS_SIGN,
            f"the ML-DSA root does not cross-sign the root {former.id}, because programs without ML-DSA could not load that "
            "chain; the trust bundle has both roots, but programs with only a copy of the ML-DSA root reject new leaves",
            root=former.id,
        )
        return Without(warnings=(warning,))
    if wanted.force_without_cross_signing:
        warning = Note(
            NoteCode.NOT_CROSS_SIGNED,
            "without cross-signing, proxies reject new leaves until they have fetched the new root",
        )
        return plain_return(state, new, given or ()) or Without(links=given or (), warnings=(warning,))
    if not old.usable_from <= now < old.usable_until:
        return Without(links=given or (), warnings=(_unusable(active, now),))
    if given is not None:
        return Given(links=given)
    # The longest leaf lifetime of all listed roots counts: the paths from older roots lead through this certificate.
    leaf_ttl = max(wanted.effective.leaf_ttl, *(root.leaf_ttl_max for root in state.roots))
    until = min(now + link_ttl(leaf_ttl), old.usable_until)
    return CrossSign(signer=old.signer, until=until)


def _given_links(old: Lineage, new: Lineage, now: int) -> tuple[str, ...] | None:
    """Return the operator's certificates that lead from the new root to the old one; None if they do not."""
    if not new.root:
        return None
    if old.given and same_authority(load_certificate(old.root), load_certificate(new.root)):
        return ()
    return intermediates_for(new.root, [(old.root, new.links)], datetime.fromtimestamp(now, UTC)) or None


def _require_begun(state: CAState, active: CARoot, new: Lineage, now: int) -> None:
    """Refuse a new root that the active one cannot cross-sign yet, while proxies may depend on a former one."""
    is_early = lineage(active).usable_from > now
    if is_early and not state.root(new.root_id) and any(not each.active for each in linked_roots(state, now)):
        remedy = run("rotate undo").given("if the clocks are right, first").otherwise(outside(f"rotate with {_FORCE}"))
        raise InvalidConfig(_unusable(active, now)).with_remedy(remedy)


def _unusable(root: CARoot, now: int) -> Note:
    if (begins := lineage(root).usable_from) > now:
        return Note(
            NoteCode.OLD_ISSUER_NOT_YET_VALID,
            f"root {root.id} is not valid before {format_time(begins)} and cannot cross-sign the new root",
            root=root.id,
            until=format_time(begins),
        )
    what = "root" if root.not_after <= now else "the intermediate below root"
    return Note(
        NoteCode.OLD_ISSUER_EXPIRED, f"{what} {root.id} has expired and cannot cross-sign the new root", root=root.id
    )
