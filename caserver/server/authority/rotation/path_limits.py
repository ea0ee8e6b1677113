"""Step 1 of a rotation: plan the change. This part finds limits of listed roots that the new chain would break.

The handshakes of step 3 find them, too, but only after the provider has created something, and without a remedy.

A root with ``pathlen:N`` allows N rotations, until two leaf lifetimes after it was replaced. An intermediate in Vault counts
as one further step.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime

from cryptography import x509

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.pki.certificates import extension, load_certificate, path_length_limit
from caserver.pki.chain import intermediates_for, named
from caserver.pki.given_chain import names_issuer_serial
from caserver.pki.name_constraints import exclusions
from caserver.server.state.stored.model import CARoot, CAState
from caserver.server.state.views.lifecycle import linked_roots
from caserver.server.state.views.lineage import Lineage, lineage


def too_short(path: Sequence[str], below: int) -> dict[str, int]:
    """Return each certificate of ``path`` that allows too few CAs below it, with their number. Blank ones allow any."""
    limits = ((pem, path_length_limit(pem), length) for length, pem in enumerate(path, below) if pem.strip())
    return {pem: length for pem, limit, length in limits if limit is not None and limit < length}


def serial_refusal(new: Lineage) -> str | None:
    """Return why OpenSSL would not accept a cross-signed copy in place of the new root."""
    if not (new.given and names_issuer_serial(new.given[-1])):
        return None
    return (
        f"{named(load_certificate(new.given[-1]))} names the serial number of its issuer, so proxies that know "
        "only a former root would reject new leaves; have it signed with authorityKeyIdentifier=keyid and without "
        "issuer:always"
    )


def path_refusal(state: CAState, new: Lineage, signer: str | None, now: int, *, names: bool) -> str | None:
    """Return why a listed root would reject the path of new leaves, and what helps. ``signer`` will cross-sign."""
    for root in sorted(linked_roots(state, now), key=lambda each: not each.active):
        if not (path := _planned_path(root, state, new, signer, now)):
            continue
        if found := too_short((*path, root.pem), len(new.chain)):
            return _refusal(root, new, found)
        # Only a cross-signed copy that the cluster makes repeats the names of the root.
        if names and (excluded := "; ".join(_exclusions((*path, root.pem), (*new.given, new.root if signer else "")))):
            remedy = "leave these names out of the new certificates"
            return f"{excluded}, so proxies that know only the root {root.id} would reject new leaves; {remedy}"
    return None


def _exclusions(path: Sequence[str], new: Sequence[str]) -> Iterator[str]:
    """Name the constraints in a path that exclude an alternative name of the new CAs below it."""
    below = (load_certificate(pem) for pem in new if pem)
    names = [name for each in below for name in extension(each, x509.SubjectAlternativeName) or ()]
    for authority in (load_certificate(pem) for pem in path if pem.strip()):
        yield from (f"{named(authority)} {each}" for each in exclusions(authority, names))


def _planned_path(former: CARoot, state: CAState, new: Lineage, signer: str | None, now: int) -> tuple[str, ...]:
    """Forecast the certificates that lead from the new root to a listed one. The one that ``signer`` makes is blank."""
    at, active = datetime.fromtimestamp(now, UTC), state.active_root
    anchor = [(former.pem, [*new.links, *(pem for root in state.roots for pem in lineage(root).above_signer)])]
    if new.root:
        return intermediates_for(new.root, anchor, at, planned_issuer=signer)
    if active is None or signer is None:
        return ()
    rest = intermediates_for(active.pem, anchor, at)
    return ("", *lineage(active).given, *rest) if rest or former is active else ()


def _refusal(root: CARoot, new: Lineage, short: dict[str, int]) -> str:
    remedy, chain = "wait until that root is removed", lineage(root).given
    if root.active and chain:
        cross_sign = "have the owner of that root cross-sign the new root, and add that certificate to the new ones"
        remedies = [] if root.pem in short else ["first install a chain below that root with such path lengths"]
        remedies += [cross_sign] if new.root else []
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


def limit_warnings(new: Lineage) -> tuple[Note, ...]:
    """Warn of a new root or chain that will restrict later rotations."""
    if not new.root:
        return ()
    if new.given:
        found = too_short((*new.given, new.root), 1)
        warning = (
            "so this cluster cannot cross-sign another root: `rotate` will need -force-without-cross-signing, and so will "
            "the answer to a stolen key; to avoid that, ask for a path length that is one greater"
        )
        return tuple(
            Note(
                NoteCode.CHAIN_LIMITS_PATH,
                f"{named(load_certificate(pem))} limits the path length, {warning}",
                certificate=named(load_certificate(pem)),
            )
            for pem in found
        )
    if (limit := path_length_limit(new.root)) is None:
        return ()
    warning = Note(
        NoteCode.ROOT_LIMITS_PATH,
        f"the new root limits the path length to {limit}; each later rotation needs one CA certificate below it, and an "
        "intermediate one more, so a later rotation may be refused while this root is listed",
        limit=limit,
    )
    return (warning,)
