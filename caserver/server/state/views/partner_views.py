"""The confirmations of this cluster's bundle by partners, and the warnings of plans about them. Pure functions.

Only another caserver confirms anything. ``apply`` must not use this module: certificates are parsed here.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import lru_cache

from caserver.common.note_codes import NoteCode
from caserver.common.notes import NO_NOTE, Note
from caserver.common.problems import Advice
from caserver.common.text.fields import ROOT_ID_SHOWN
from caserver.common.text.quoting import first_few
from caserver.pki import ca_list
from caserver.pki.omitted_roots import omission_advice
from caserver.pki.post_quantum.parameters import MLDSA
from caserver.remedies import run
from caserver.server.state.machine.federation_apply import partners_of
from caserver.server.state.machine.removals import named_roots
from caserver.server.state.stored.federation import Confirmed, Partner
from caserver.server.state.stored.model import CAState

REFRESH_HINT = 60  # seconds after which other programs should fetch the bundle again
CONFIRMED_WITHIN = 20  # seconds in which a caserver fetches a change, and this cluster its confirmation
POLLED_WITHIN = REFRESH_HINT + 15  # seconds in which such a program has a change, and has passed it on
READERS = Note(
    NoteCode.BUNDLE_HAS_READERS,
    f"other programs fetch our SPIFFE bundle, as at a bundle_endpoint. They confirm nothing, so they get {POLLED_WITHIN} s for "
    f"the new root, and accept leaves under the old one for up to {REFRESH_HINT} s after its withdrawal",
)
NO_BUNDLE_FORM = "the SPIFFE bundle has no form for an ML-DSA root"
_P224 = ("ec", 224)
_CHECK = run("partners", to="see their state")

fingerprint = lru_cache(maxsize=1024)(ca_list.fingerprint)


def bundle_refusal(state: CAState) -> str:
    """Return why other trust domains get no bundle; empty if they do. Without one root, they would reject good leaves."""
    refusal = _refusal(state)
    return refusal.text if refusal else ""


def _refusal(state: CAState) -> Advice | None:
    if not (names := [root.id[:ROOT_ID_SHOWN] for root in state.roots if root.key_type == MLDSA]):
        return None
    remedy = "to federate, rotate to an EC or RSA root, and withdraw each ML-DSA root"
    return Advice(f"{NO_BUNDLE_FORM}, and this cluster trusts {first_few(names)}", remedy)


def omitted_roots(state: CAState) -> list[str]:
    """Return the IDs of the roots that the SPIFFE bundle leaves out. An error would end federations that work without them."""
    return [each.id for each in state.roots if (each.key_type, each.key_bits) == _P224]


def bundle_problem(state: CAState, partners: Iterable[Partner]) -> Note:
    """Return why some of these partners cannot get all roots of this cluster; empty if they can."""
    return bundle_fault(state, partners)[0]


def bundle_fault(state: CAState, partners: Iterable[Partner]) -> tuple[Note, Advice]:
    """Return ``bundle_problem``, and its two parts."""
    refusal = _refusal(state)
    # Another caserver gets whole certificates, so it also gets a P-224 root.
    names = [partner.trust_domain for partner in partners if refusal or partner.remote is None]
    if names and refusal:
        advice = Advice(f"{first_few(names)} cannot learn of new or withdrawn roots: {refusal.problem}", refusal.remedy)
        return Note(NoteCode.PARTNERS_GET_NO_BUNDLE, advice.text, partners=names), advice
    if names and (omitted := omitted_roots(state)):
        cause, remedy = omission_advice(omitted)
        advice = Advice(f"{first_few(names)} may reject our leaves: {cause}", remedy)
        return Note(NoteCode.BUNDLE_OMITS_ROOTS, advice.text, partners=names, roots=omitted), advice
    return NO_NOTE, Advice("", "")


def confirmed_by(partner: Partner) -> Confirmed | None:
    """Return the last confirmation of a partner; None if it cannot confirm, or does not trust this cluster."""
    return partner.remote.confirmed if partner.remote else None


def lacks_root(state: CAState, partner: Partner) -> bool:
    """Return whether a partner trusts this cluster, but has not confirmed the active root."""
    confirmed, active = confirmed_by(partner), state.active_root
    return confirmed is not None and active is not None and fingerprint(active.pem) not in confirmed.roots


def trusts_withdrawn(state: CAState, partner: Partner) -> bool:
    """Return whether the last confirmation of a partner has a withdrawn root."""
    confirmed = confirmed_by(partner)
    return confirmed is not None and any(fingerprint(each.pem) in confirmed.roots for each in named_roots(state))


def arrears(state: CAState, partner: Partner) -> list[str]:
    """Say which changes of this cluster a partner has not confirmed."""
    if (confirmed := confirmed_by(partner)) is None:
        return []
    keys = {each.id for each in state.jwt.published} if state.jwt else set()
    found = {
        "lacks the active root": lacks_root(state, partner),
        "trusts a withdrawn root": trusts_withdrawn(state, partner),
        "has other JWT keys": bool(confirmed.authorities) and keys != set(confirmed.jwt_keys),
    }
    return [text for text, applies in found.items() if applies]


def lacking_root(state: CAState) -> list[str]:
    """Return the trust domains whose services would reject leaves without a cross-signed certificate."""
    return [each.trust_domain for each in partners_of(state) if lacks_root(state, each)]


def lacking_authority(state: CAState, authority: str) -> list[str]:
    """Return the trust domains that have not seen this CA of HTTPS as the current one."""
    found = ((each.trust_domain, confirmed_by(each)) for each in partners_of(state))
    return [domain for domain, confirmed in found if confirmed and confirmed.authorities[:1] not in ((), (authority,))]


def polling_time(state: CAState) -> int:
    """Return the seconds after which partners that fetch the bundle by a standard profile should have a change."""
    return POLLED_WITHIN if any(map(may_poll, partners_of(state))) else 0


def may_poll(partner: Partner) -> bool:
    """Return whether a partner may fetch our bundle by a standard profile."""
    confirmed = confirmed_by(partner)
    return partner.endpoint.profile.startswith("https") or (confirmed is not None and not confirmed.authorities)


def rotation_warnings(state: CAState, *, is_cross_signed: bool) -> Iterator[Note]:
    """Say what a new root means for partners."""
    if not is_cross_signed and (names := _names(each for each in partners_of(state) if may_trust(each))):
        yield Note(
            NoteCode.PARTNERS_REJECT_NEW_LEAVES,
            f"services of the partners {first_few(names)} reject the new leaves until they have the new root",
            partners=names,
        ).with_remedy(_CHECK)
    elif names := lacking_root(state):
        yield Note(
            NoteCode.PARTNERS_LACK_PRESENT_ROOT,
            f"the partners {first_few(names)} have not even confirmed the present root",
            partners=names,
        ).with_remedy(_CHECK)
    if names := _names(each for each in partners_of(state) if each.remote is None):
        yield Note(
            NoteCode.PARTNERS_MAY_MISS_ROTATION,
            f"the partners {first_few(names)} confirm nothing. Unless they fetch our bundle by themselves, give them the new one "
            "while leaves are cross-signed",
            partners=names,
        ).with_remedy(run("partners export", to="get it"))


def withdrawal_warnings(state: CAState) -> Iterator[Note]:
    """Say what partners may not have seen when a root leaves."""
    if names := lacking_root(state):
        yield Note(
            NoteCode.PARTNERS_NEED_OLD_ROOT,
            f"the partners {first_few(names)} have not confirmed the active root. Until they fetch our bundle, their services "
            f"reject all our leaves without the old root, and accept those under it",
            partners=names,
        ).with_remedy(_CHECK)
    yield from _unconfirmed_withdrawal(state)
    if names := _names(each for each in partners_of(state) if confirmed_by(each)):
        yield Note(
            NoteCode.PARTNERS_DROP_ROOT,
            f"the partners {first_few(names)} drop the old root within a minute after the withdrawal, if they reach us",
            partners=names,
        ).with_remedy(_CHECK)


def _unconfirmed_withdrawal(state: CAState) -> Iterator[Note]:
    if names := _names(each for each in partners_of(state) if each.remote is None):
        yield Note(
            NoteCode.PARTNERS_MAY_MISS_WITHDRAWAL,
            f"the partners {first_few(names)} confirm nothing. With only our former bundle, they accept leaves under the old root, "
            f"and reject all others. Programs fetch it every {REFRESH_HINT} s. If one has a file, give it a new one now, "
            "and again at the end",
            partners=names,
        ).with_remedy(run("partners export", to="get it"))


def reader_warnings(state: CAState) -> list[Note]:
    """Warn of the programs that fetch our bundle, unless the warning about partners that confirm nothing covers them."""
    return [] if any(partner.remote is None and may_poll(partner) for partner in partners_of(state)) else [READERS]


def revocation_warnings(state: CAState) -> Iterator[Note]:
    """Say what a revocation cannot see at partners. Those that it waits for are listed as holders."""
    yield from _unconfirmed_withdrawal(state)
    if names := _names(each for each in partners_of(state) if confirmed_by(each)):
        yield Note(
            NoteCode.PARTNERS_CONFIRM,
            f"the servers of the partners {first_few(names)} confirm the withdrawal, but their hosts do not; such a host accepts the "
            "stolen leaves until it has loaded our new bundle, usually within seconds",
            partners=names,
        )


def may_trust(partner: Partner) -> bool:
    """Return whether a partner has our bundle, or may have it."""
    return partner.remote is None or partner.remote.confirmed is not None


def _names(partners: Iterable[Partner]) -> list[str]:
    return [each.trust_domain for each in partners]
