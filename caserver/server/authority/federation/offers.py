"""The exchange between two caservers: the offer that a server makes, and the rules for taking one. Pure functions.

The CAs of HTTPS sign an offer together with the asker's nonce. So it needs no verified connection and no clock, and the
asker follows a change of the cluster secret as hosts do. Later releases may add members.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

import msgspec
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec import Meta, Struct, field
from msgspec.structs import astuple, replace

from caserver.common.join_string import is_server
from caserver.errors import Conflict
from caserver.pki.ca_list import CAList, fingerprint
from caserver.pki.certificates import der_fingerprint, load_certificate
from caserver.pki.jwt_key import JWTKey
from caserver.pki.spiffe_bundle import checked
from caserver.remedies import Remedy, outside, run
from caserver.server.state.machine.federation_apply import partner_named
from caserver.server.state.machine.given_roots import stored_given
from caserver.server.state.machine.removals import named_roots
from caserver.server.state.stored.federation import Bundle, Confirmed, Partner, Remote
from caserver.server.state.stored.model import CAState
from caserver.server.state.views import partner_views

PATH = "/v1/connect/ca/offer"
# Seconds for which a root stays after a restore has lost it, while the partner's hosts replace its leaves; and the same
# after the restored cluster has repeated a withdrawal.
LOST_KEPT, _LOST_AFTER_REPEAT = 900, 120
SERVERS_MAX = 16
_WITHDRAWALS_MAX, _STORED_MAX, _AUTHORITIES_MAX = 512, 256, 16

_Name = Annotated[str, Meta(max_length=300)]
_Fingerprint = Annotated[str, Meta(pattern="^[0-9a-f]{64}$", max_length=64)]
_Count = Annotated[int, Meta(ge=0, le=2**63 - 1)]
_NEW_STRING = outside("save the output of its `caserver partners string` in the file partner.txt").then(
    run("partners add -replace @partner.txt")
)


class WrongAnswer(ValueError):
    """An endpoint answers, and the fault of its answer has a known remedy."""

    def __init__(self, reason: str, remedy: Remedy) -> None:
        super().__init__(reason)
        self.remedy = remedy


class SignedOffer(Struct, frozen=True, rename="pascal"):
    """The bundle of this cluster for another caserver."""

    offer: Annotated[bytes, Meta(description="JSON")]
    signers: CAList


class FetchResult(Struct, frozen=True):
    """The result of a fetch from a partner."""

    bundle: Bundle
    remote: Remote | None = None
    fault: str = ""  # why the bundle lacks a part of the answer
    leaf_domains: tuple[str, ...] = ()  # as in ``_Offer``
    has_refused_root: bool = False  # programs would refuse a root of the answer


class _Stored(Struct, frozen=True, rename="pascal"):
    roots: Annotated[tuple[_Fingerprint, ...], Meta(max_length=_STORED_MAX)]
    jwt_keys: Annotated[tuple[_Name, ...], Meta(max_length=_STORED_MAX)] = field(name="JWTKeys")
    authorities: Annotated[tuple[_Fingerprint, ...], Meta(max_length=_AUTHORITIES_MAX)]


class _Offer(Struct, frozen=True, rename="pascal"):
    asker: str  # trust domain
    trust_domain: _Name
    cluster_id: _Name = field(name="ClusterID")
    roots: tuple[bytes, ...]
    jwt_keys: tuple[JWTKey, ...] = field(name="JWTKeys")
    servers: Annotated[tuple[_Name, ...], Meta(max_length=SERVERS_MAX)]
    withdrawals: Annotated[dict[_Fingerprint, _Count], Meta(max_length=_WITHDRAWALS_MAX)]  # as in ``Remote``
    restored_index: _Count
    stored: _Stored | None  # of the asker's bundle
    leaf_domains: Annotated[
        tuple[_Name, ...], Meta(max_length=_STORED_MAX)
    ] = ()  # only for a warning; 0.3.0 sends none


def leaf_domains(state: CAState) -> tuple[str, ...]:
    """Return the domains in which this cluster gives each service a DNS name."""
    return state.configuration.stored.effective.leaf_domains if state.configuration else ()


def offer_of(state: CAState, asker: str, servers: Sequence[str]) -> bytes:
    """Return the content of the answer to another caserver; Conflict while it could not use every root."""
    if refusal := partner_views.bundle_refusal(state):
        raise Conflict(refusal)
    partner = partner_named(state, asker)
    counts = {partner_views.fingerprint(each.pem): 2 * each.returns for each in stored_given(state) if each.returns}
    for name in (partner_views.fingerprint(each.pem) for each in named_roots(state)):
        counts[name] = counts.pop(name, 0) + 1
    offer = _Offer(
        asker=asker,
        trust_domain=state.trust_domain or "",
        cluster_id=state.cluster_id or "",
        roots=tuple(load_certificate(each.pem).public_bytes(Encoding.DER) for each in state.roots),
        jwt_keys=state.jwt.published if state.jwt else (),
        servers=tuple(servers[:SERVERS_MAX]),
        withdrawals=dict([*counts.items()][-_WITHDRAWALS_MAX:]),
        restored_index=state.restored_index,
        stored=_stored(partner) if partner else None,
        leaf_domains=leaf_domains(state),
    )
    return msgspec.json.encode(offer)


def _stored(partner: Partner) -> _Stored:
    """Describe the copy of a partner's bundle. One from a file may have more than any caserver, so it is cut to the limits."""
    roots = tuple(map(der_fingerprint, partner.bundle.roots[:_STORED_MAX]))
    keys = tuple(each.id for each in partner.bundle.jwt_keys[:_STORED_MAX])
    return _Stored(roots, keys, partner.remote.authorities if partner.remote else ())


def read_offer(partner: Partner, answer: bytes, *, nonce: str, asker: str, now: int) -> FetchResult:
    """Return the result of an answer; ValueError unless it is a good one of this partner, to this question."""
    before = partner.remote or Remote(())
    offer, authorities = _verified(answer, before, nonce)
    if (offer.trust_domain, offer.asker) != (partner.trust_domain, asker):
        raise ValueError(f"the answer is of {offer.trust_domain}, or for another cluster")
    if before.cluster_id not in ("", offer.cluster_id):
        raise WrongAnswer("it is another CA with the same trust domain", _NEW_STRING.given("only if that is intended"))
    # The highest count stays, so a new cluster from an old backup brings no withdrawn root back.
    counts = dict(before.withdrawals)
    counts |= {name: max(count, counts.get(name, 0)) for name, count in offer.withdrawals.items()}
    lost, lost_at = _lost(partner, before, offer, now)
    roots = [each for each in (*offer.roots, *lost) if counts.get(der_fingerprint(each), 0) % 2 == 0]
    lost = tuple(each for each in roots if each not in offer.roots)
    usable = _usable(roots, offer.jwt_keys, partner.bundle)
    remote = Remote(
        authorities=authorities,
        cluster_id=offer.cluster_id,
        servers=tuple(filter(is_server, offer.servers)),
        withdrawals=tuple(counts.items())[-_WITHDRAWALS_MAX:],
        restored_index=offer.restored_index,
        withdrawals_offered=_total(offer),
        lost=lost,
        lost_at=lost_at if lost else 0,
        confirmed=None if offer.stored is None else Confirmed(*astuple(offer.stored)),
    )
    return replace(usable, remote=remote, leaf_domains=offer.leaf_domains)


def _lost(partner: Partner, before: Remote, offer: _Offer, now: int) -> tuple[tuple[bytes, ...], int]:
    """Return the roots that stay although a restore may have lost them, and since when.

    A restored partner does not know the roots that it created after its backup, so it cannot withdraw them by name. If the key
    of a lost root is stolen, its operator withdraws the restored root instead. Therefore every new withdrawal ends all lost
    roots; otherwise we would go on trusting the stolen key. The partner's own hosts follow the same rule.
    """
    known = dict(before.withdrawals)
    if any(count % 2 and count > known.get(name, 0) for name, count in offer.withdrawals.items()):
        return (), 0
    if partner.is_from_backup:  # its roots may be withdrawn by now, and a restored partner may have forgotten that
        return (), 0
    if offer.restored_index != before.restored_index:
        return partner.bundle.roots, now
    if abs(now - before.lost_at) >= LOST_KEPT:
        return (), 0
    is_repeated = _total(offer) > before.withdrawals_offered
    return before.lost, min(before.lost_at, now - LOST_KEPT + _LOST_AFTER_REPEAT) if is_repeated else before.lost_at


def _usable(roots: Sequence[bytes], keys: Sequence[JWTKey], before: Bundle) -> FetchResult:
    """Return the new bundle. If it is too large or damaged, return what is left of the former one."""
    try:
        contents = checked(roots, keys)
    except ValueError as exc:
        kept = tuple(each for each in before.roots if each in roots)
        kept_keys = tuple(key for key in before.jwt_keys if key in keys)
        return FetchResult(Bundle(kept, kept_keys), fault=f"the bundle {exc}")
    fault = contents.fault and f"the bundle {contents.fault}"
    return FetchResult(Bundle(contents.roots, contents.jwt_keys), fault=fault, has_refused_root=bool(contents.refused))


def _verified(answer: bytes, known: Remote, nonce: str) -> tuple[_Offer, tuple[str, ...]]:
    """Return a signed offer, and the fingerprints of the CAs that it names."""
    try:
        signed = msgspec.json.decode(answer, type=SignedOffer)
        signers = signed.signers
        if len(signers.certificates) <= _AUTHORITIES_MAX and signers.is_signed_by(
            known.authorities, nonce, signed.offer
        ):
            return msgspec.json.decode(signed.offer, type=_Offer), tuple(map(fingerprint, signers.certificates))
    except ValueError, RecursionError:
        raise ValueError("the answer is not that of a caserver") from None
    raise WrongAnswer(
        "the answer is signed with an unknown cluster secret",
        _NEW_STRING.given("only if the partner confirms that it has a new secret or a new cluster"),
    )


def _total(offer: _Offer) -> int:
    return sum(count % 2 for count in offer.withdrawals.values())
