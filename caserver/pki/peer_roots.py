"""Find out which roots a TLS server trusts, before outdated ones make it reject its clients.

A server shows them in two ways: it may name them when it asks for a client certificate, and it accepts or rejects a chain.

With a leaf of a withdrawn root, a rejection is the wanted result, although ``doctor`` then exits with 1. With any
certificate, ``doctor`` also presents two forged copies, to see whether the handshake verifies clients at all. If it does
not, ``peer_requests`` goes on.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import datetime

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from caserver.common.text.fields import Secret
from caserver.common.text.forms import certificates
from caserver.errors import InvalidConfig
from caserver.pki.certificates import generated_names, load_certificate, public_key_der, uri_sans
from caserver.pki.chain import OVERLAP_MIN, leads_to
from caserver.pki.checks import Check
from caserver.pki.client_cas import USE_ROOTS, only_other_cas
from caserver.pki.diagnosis import Root, TrustBundle
from caserver.pki.peer_requests import (
    VERIFY_CLIENTS,
    Accepts,
    Chain,
    StatusOf,
    admits_by_status,
    check_by_requests,
    with_unknown_issuer,
)
from caserver.pki.post_quantum.parameters import SETS, name_of_key
from caserver.pki.post_quantum.trial import offered_schemes

Credential = tuple[Chain, Secret]  # with its key

_NAME = "peer roots"
_RESTART = (
    "restart it with the present roots, and without a copy of former ones, as in ssl_trusted_certificate; "
    "if it reads them only at its start, as etcd and Mosquitto do, set exec_roots: caserver help workload"
)


def check_peer_roots(
    bundle: TrustBundle,
    now: datetime,
    *,
    request: bytes,
    served_pem: str,
    own_pem: str,
    accepts: Accepts,
    http_status: StatusOf,
    own_fault: Check | None = None,
) -> list[Check]:
    """Compare the roots of a server with the trust bundle.

    ``request`` is its TLS message CertificateRequest, and ``served_pem`` its chain. ``own_pem`` is a chain of ours that it has
    accepted. ``accepts`` presents another chain with the same key. ``request`` and ``own_pem`` may be empty.
    ``http_status`` presents a chain and sends a request, for a server whose handshake accepts every certificate.
    ``own_fault`` is a failed check of our chain.
    """
    active = next((root for root in bundle.roots if root.active), None)
    served, own = _read(served_pem), _read(own_pem)
    if active is None or not served:
        return []  # other checks report these
    if not request:
        return [Check(_NAME, "not checked: the service asks for no client certificate")]
    found, remedy = (
        _by_names(bundle, active, request, now),
        "give -cert and -key with a leaf of the active root",
    )
    refusal = None if found else check_client_cas(bundle, request)
    judge: Accepts | None = accepts
    if own and (accepts([with_wrong_signature(own[0])]) or accepts([with_unknown_issuer(own[0])])):
        remedy = VERIFY_CLIENTS
        found["peer"], judge = check_by_requests(own, http_status, now, own_fault=own_fault, other_cas=refusal)
    if own and judge:
        found |= _by_handshakes(bundle, active, own, judge, now)
        refusal = None if _is_ours(own[0], bundle) else refusal
    unknown = refusal or Check(
        _NAME, "not checked: the service does not show whether it has the active root", remedy, is_warning=True
    )
    return [*{"active": unknown, **found}.values(), *_check_algorithm(active, request)]


def check_client_cas(bundle: TrustBundle, request: bytes) -> Check | None:
    """Warn if a server asks only for other CAs. That is no failure, because it may serve only their clients on purpose."""
    ours = (load_certificate(pem) for root in bundle.roots for pem in (root.pem, *(root.intermediates or ())))
    if not (others := only_other_cas(request, ours)):
        return None
    problem = f"the service refuses mesh clients, unless it trusts more CAs than it names: it asks only for {others}"
    return Check(_NAME, problem, USE_ROOTS, is_warning=True)


def _check_algorithm(active: Root, request: bytes) -> list[Check]:
    """Warn if a server may lack the algorithm of an ML-DSA root. It can name such a root, and still reject every new leaf."""
    name = name_of_key(public_key_der(load_certificate(active.pem)))
    if not name or SETS[name].scheme in offered_schemes(request, for_certificates=True):
        return []
    problem = f"the service does not offer {name}, so it may reject every leaf of the active {active}"
    return [
        Check(
            "algorithm", problem, f"to find out, repeat the command with only -tls and -trial={name}", is_warning=True
        )
    ]


def without_roots(served: Chain, given: Chain, roots: Chain) -> Chain:
    """Return a served chain without the roots that OpenSSL adds from its store, in the order of the given one."""
    rest = [each for each in served[1:] if each not in given and each not in roots and each.subject != each.issuer]
    return [served[0], *(each for each in given[1:] if each in served), *rest]


def names_roots(request: bytes, roots: Chain, gone: Chain, others: Chain) -> bool | None:
    """Return whether a CertificateRequest names exactly these roots of ours; None if its names do not tell.

    ``gone`` are roots that we had before. ``others`` are those of partners, which the server may also trust.
    """
    names, former = ([each.subject.public_bytes() for each in part] for part in (roots, gone))
    allowed = b"".join([*names, *(each.subject.public_bytes() for each in others)])
    clusters = {each.split(".")[-2] for each in generated_names(b"".join([*names, *former]))}
    generated = (each.encode() for cluster in clusters for each in generated_names(request, cluster))
    if any(each in request and each not in allowed for each in (*former, *generated)):
        return False
    named = [each in request for each in names]
    if any(named) and not all(named):
        return False
    is_unique = len({*names, *former}) == len(names) + len(former)  # own roots may share their name
    return True if any(named) and is_unique else None


def verifies_with(
    roots: Chain, gone: Chain, own: Credential, earlier: Sequence[Credential], accepts: Callable[[Chain, Secret], bool]
) -> bool | None:
    """Return whether a server verifies clients with ``roots``, and not with ``gone``; None if its handshakes do not tell.

    ``earlier`` are leaves of the same service. A server may refuse this service for its name, so only a difference between
    two ways to a root counts.
    """
    (chain, key), direct = own, _up_to(roots, own[0])
    if not direct or accepts([with_wrong_signature(chain[0]), *direct[1:]], key):
        return None
    if not accepts(direct, key):
        others = (each for each in (own, *earlier) if each[0][-1].issuer != direct[-1].issuer)
        return False if any(accepts(*each) for each in others) else None
    return not any(accepts(*each) for each in only_below(gone, roots, earlier))


def admits_any(
    leaves: Sequence[Credential],
    own: Credential,
    accepts: Callable[[Chain, Secret], bool],
    status_of: Callable[[Chain, Secret], int | None],
) -> bool | None:
    """Return whether a server verifies one of these leaves; None if it does not tell.

    A handshake that also takes a forged leaf shows nothing, so the answers to requests decide then. ``own`` is a
    leaf that the server must verify.
    """
    if not leaves:
        return False
    chain, key = leaves[0]
    if not accepts([with_wrong_signature(chain[0]), *chain[1:]], key):
        return any(accepts(*leaf) for leaf in leaves)
    foreign = status_of([with_unknown_issuer(chain[0])], key)
    if foreign is None:
        return None
    stolen = [status_of(*leaf) for leaf in leaves]
    return admits_by_status(stolen, foreign=foreign, own=status_of(*own))


def only_below(gone: Chain, roots: Chain, leaves: Sequence[Credential]) -> list[Credential]:
    """Return the leaves that a server accepts only if it has a root of ``gone``, with their chains up to that root."""
    found = ((_up_to(gone, each), key) for each, key in leaves)
    return [(each, key) for each, key in found if each and not _up_to(roots, each)]


def _up_to(roots: Chain, chain: Chain) -> Chain:
    """Return the part of a chain that leads to the nearest of these roots; nothing if it leads to none."""
    return chain[: min(filter(None, (_steps_to(each, chain) for each in roots)), default=0)]


def _read(pem: str) -> Chain:
    try:
        return [load_certificate(each) for each in certificates(pem)]
    except ValueError, InvalidConfig:
        return []


def _by_names(bundle: TrustBundle, active: Root, request: bytes, now: datetime) -> dict[str, Check]:
    """Judge the names of CAs. Every version of TLS sends them in DER, so a search needs no parser."""
    names = {root: load_certificate(root.pem).subject.public_bytes() for root in bundle.roots}
    below = [load_certificate(pem) for root in bundle.roots for pem in root.intermediates or ()]
    known = b"".join([*names.values(), *(each.subject.public_bytes() for each in below)])
    generated = generated_names(request, bundle.cluster_id or bundle.trust_domain)
    removed = [each for each in generated if each.encode() not in known]
    found = {"removed": _removed(", ".join(removed))} if removed else {}
    chain = active.chain(now)
    if names[active] in request:
        if list(names.values()).count(names[active]) == 1:  # own roots may share their name
            found["active"] = Check(_NAME, f"the service names the active {active}")
    elif removed or any(each in request for each in names.values()):
        length = next((number for number, each in enumerate(chain, 1) if each.issuer.public_bytes() in request), 0)
        found["active"] = _outdated(active, chain[_length_to(active, chain) : length], now)
    return found


def _by_handshakes(
    bundle: TrustBundle, active: Root, own: Chain, accepts: Callable[[Chain], bool], now: datetime
) -> dict[str, Check]:
    """Judge by the shortest part of our chain that the server accepts."""
    if shortest := _length_to(active, own):
        length = next((each for each in range(shortest, len(own)) if accepts(own[:each])), len(own))
        if length > shortest:
            return {"active": _outdated(active, own[shortest:length], now)}
        return {"active": Check(_NAME, f"the service trusts the active {active}")}
    known = [each for root in bundle.roots for each in root.chain(now)]
    if _is_ours(own[0], bundle) and not bundle.accepting(own[:1], [*own[1:], *known], now):
        return {"removed": _removed(f"that of your certificate{bundle.unless_namesake}")}
    return {}


def _is_ours(leaf: x509.Certificate, bundle: TrustBundle) -> bool:
    return any(uri.startswith(f"spiffe://{bundle.trust_domain}/") for uri in uri_sans(leaf))


def _length_to(root: Root, chain: Chain) -> int:
    """Return how many certificates of a chain lead to the root; 0 if it has signed none."""
    return _steps_to(load_certificate(root.pem), chain)


def _steps_to(root: x509.Certificate, chain: Chain) -> int:
    return next((number for number, each in enumerate(chain, 1) if leads_to(each, root)), 0)


def _outdated(active: Root, needed: Chain, now: datetime) -> Check:
    """Report a server that needs these cross-signed certificates.

    New leaves carry one for a week or two thirds of its life at least, however short the leaf of this server is.
    """
    spans = ((each.not_valid_before_utc, each.not_valid_after_utc) for each in needed)
    ends = [min(end, start + max(OVERLAP_MIN, (end - start) * 2 / 3)) for start, end in spans]
    problem = f"the service has not loaded the active {active}, and rejects leaves without a cross-signed certificate"
    return Check(_NAME, problem, _RESTART, min(ends, default=now), needs_reload=True)


def _removed(name: str) -> Check:
    problem = f"the service still trusts a root that the CA has withdrawn or removed: {name}"
    remedy = f"{_RESTART}. Just after a restore, wait: agents keep a lost root for two minutes"
    return Check(_NAME, problem, remedy, needs_reload=True)


def with_wrong_signature(leaf: x509.Certificate) -> x509.Certificate:
    """Return a leaf that every verifier rejects. Some servers, such as nginx, say so only after the handshake."""
    der = leaf.public_bytes(Encoding.DER)
    return x509.load_der_x509_certificate(der[:-1] + bytes([der[-1] ^ 1]))
