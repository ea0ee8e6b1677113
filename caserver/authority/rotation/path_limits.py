"""Step 1 of a rotation: plan the change. This part finds limits of listed roots that the new chain would break.

The handshakes of step 3 find them, too, but only after the provider has created something, and without a remedy.
"""

from __future__ import annotations

from collections.abc import Sequence

from caserver.authority.rotation.root_change import cross_signs, planned_path, planned_signer
from caserver.pki.certificates import load_certificate, path_length_limit
from caserver.pki.chain import named
from caserver.pki.given_chain import names_issuer_serial
from caserver.providers.ports import Inspection
from caserver.state.chains import given_chain
from caserver.state.configuration import CAConfiguration
from caserver.state.lifecycle import linked_roots
from caserver.state.links import NewChains
from caserver.state.model import CARoot, CAState


def too_short(path: Sequence[str], below: int) -> dict[str, int]:
    """Return each certificate of ``path`` that allows too few CAs below it, with their number. Blank ones allow any."""
    limits = ((pem, path_length_limit(pem), length) for length, pem in enumerate(path, below) if pem.strip())
    return {pem: length for pem, limit, length in limits if limit is not None and limit < length}


def is_return(state: CAState, root_id: str | None) -> bool:
    """Return whether a former root may become active without a cross-signature, if an external root leaves no room for one.

    Every trust bundle since its first activation has that root, so only programs with a copy of another root are affected.
    """
    former = state.root(root_id or "")
    return former is not None and not former.active and any(root.below for root in state.roots)


def return_warning(root_id: str | None) -> str:
    """Return the warning for such a return."""
    return (
        f"the chain below an external root leaves no room to cross-sign the root {root_id}; the trust bundle has it, but "
        "programs with only a copy of a later root reject new leaves"
    )


def path_refusal(state: CAState, wanted: CAConfiguration, inspection: Inspection, now: int) -> str | None:
    """Return why proxies would reject the new chain if they know only a listed root, and what helps."""
    active = state.active_root
    if active is None or wanted.force_without_cross_signing:
        return None
    is_crossed = cross_signs(active, inspection.root_id, wanted, now)
    needs_copy = is_crossed or NewChains(state, active).carried_until(now)
    if needs_copy and inspection.chain and names_issuer_serial(inspection.chain[-1]):
        return (
            f"{named(load_certificate(inspection.chain[-1]))} names the serial number of its issuer, so proxies that know "
            "only a former root would reject new leaves; have it signed with authorityKeyIdentifier=keyid and without "
            "issuer:always"
        )
    signer = planned_signer(active, wanted, inspection, now)
    below = len(inspection.chain) + wanted.settings.has_intermediate
    for root in sorted(linked_roots(state, now), key=lambda each: not each.active) if is_crossed else ():
        path = planned_path(root, state, inspection, signer, now)
        if path and (found := too_short((*path, root.pem), below)):
            return _refusal(root, inspection, found)
    return None


def _refusal(root: CARoot, inspection: Inspection, short: dict[str, int]) -> str:
    remedy, chain = "wait until that root is removed", given_chain(root)
    if root.active and chain:
        cross_sign = "have the owner of that root cross-sign the new root, and add that certificate to the new ones"
        remedies = [] if root.pem in short else ["first install a chain below that root with such path lengths"]
        remedies += [] if inspection.root_pem is None else [cross_sign]
        remedy = ", or ".join(remedies) or f"give a root of your own: {cross_sign}"
    elif root.active and path_length_limit(root.pem):
        remedy = f"rotate to a root of the provider consul first, and {remedy}"
    limits = "; ".join(
        f"{f'the root {root.id}' if pem == root.pem else named(load_certificate(pem))} limits the path length to "
        f"{path_length_limit(pem)}, but new leaves would need {length}"
        for pem, length in short.items()
    )
    known = "this root" if root.pem in short else f"the root {root.id}"
    return f"{limits}, so proxies that know only {known} would reject them; {remedy}"


def limit_warnings(inspection: Inspection) -> tuple[str, ...]:
    """Warn of a new root or chain that will restrict later rotations."""
    if inspection.root_pem is None:
        return ()
    if inspection.chain:
        found = too_short((*inspection.chain, inspection.root_pem), 1)
        warning = (
            "so this cluster cannot cross-sign another root: `rotate` will need -force-without-cross-signing, and so will "
            "the answer to a stolen key; to avoid that, ask for a path length that is one greater"
        )
        return tuple(f"{named(load_certificate(pem))} limits the path length, {warning}" for pem in found)
    if (limit := path_length_limit(inspection.root_pem)) is None:
        return ()
    warning = (
        f"the new root limits the path length to {limit}; each later rotation needs one CA certificate below it, and an "
        "intermediate one more, so a later rotation may be refused while this root is listed"
    )
    return (warning,)
