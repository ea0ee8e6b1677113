"""Find out whom a TLS server admits if its handshake accepts every certificate. nginx refuses only the request."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import datetime
from http import HTTPStatus

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from caserver.pki.checks import Check, fault_of_own_leaf
from caserver.remedies import Remedy, outside

Chain = Sequence[x509.Certificate]  # the leaf first
Accepts = Callable[[Chain], bool]
StatusOf = Callable[[Chain], int | None]  # of an HTTP request with this chain, or with none; None without an answer

VERIFY_CLIENTS = (
    "read its log, and check that it verifies its clients with the present roots, and without a CRL or OCSP"
)
_NAME = "peer"
_OF_TLS = frozenset({400, 495})  # statuses of nginx for an invalid certificate
_REFUSALS = _OF_TLS | {401, 403}  # a program may also give these to everybody
_BUSY = frozenset({429, 503})  # a limit of requests gives these to any client
_NO_UPSTREAM = frozenset({502, 504})  # only an admitted client gets these


def with_unknown_issuer(leaf: x509.Certificate) -> x509.Certificate:
    """Return a copy of a leaf that an attacker could make. With ``optional_no_ca``, nginx admits it, but not a damaged one."""
    issuer = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "unknown CA for a check of caserver")])
    builder = x509.CertificateBuilder(
        issuer, leaf.subject, leaf.public_key(), 1, leaf.not_valid_before_utc, leaf.not_valid_after_utc
    )
    for each in leaf.extensions:
        if not isinstance(each.value, x509.AuthorityKeyIdentifier):
            builder = builder.add_extension(each.value, each.critical)
    return builder.sign(ec.derive_private_key(1, ec.SECP256R1()), hashes.SHA256())


def admits_by_status(stolen: Sequence[int | None], *, foreign: int, own: int | None) -> bool | None:
    """Return whether a server treats a stolen leaf like our own, and not like one of an unknown CA; None if that is unknown.

    The operator chooses the status of a refusal, and a program may give the same one to everybody. So only a difference counts.
    """
    if foreign < HTTPStatus.MULTIPLE_CHOICES or foreign in _BUSY | _NO_UPSTREAM:
        return None
    others = {status for status in stolen if status != foreign}
    if not others:
        return None if own in {None, foreign} else False
    known = (status for status in others if status is not None and status not in _BUSY)
    return any(status == own or status < HTTPStatus.MULTIPLE_CHOICES for status in known) or None


def check_by_requests(
    own: Chain, status_of: StatusOf, now: datetime, *, own_fault: Check | None, other_cas: Check | None
) -> tuple[Check, Accepts | None]:
    """Compare the answers to our leaf and to an attacker's. If only the attacker is refused, also return a test for chains.

    A program may refuse both for a reason of its own, so that is a failure only with a known cause: ``own_fault`` in our
    leaf, or ``other_cas`` that the server asks for.
    """
    foreign = status_of([with_unknown_issuer(own[0])])
    status = None if foreign is None else status_of(own)
    if foreign is None or status is None:
        if own_fault:
            return fault_of_own_leaf("it is unknown whether the service admits your certificate", own_fault, now), None
        return _warning("not checked: the handshake accepts your certificate, but also an invalid one"), None
    if foreign < HTTPStatus.MULTIPLE_CHOICES:
        problem = f"the service answers a certificate of an unknown CA with HTTP status {foreign}"
        return _warning(problem, _unless_page(495, outside(VERIFY_CLIENTS))), None
    rejection = f"the service rejects your certificate (HTTP status {status})"
    if own_fault and status == foreign in _REFUSALS:
        return fault_of_own_leaf(rejection, own_fault, now), None
    if other_cas and status == foreign in _OF_TLS:
        return Check(_NAME, rejection, other_cas.remedy, now), None
    if status == foreign or foreign not in _REFUSALS:
        return _warning(
            f"the service answers your certificate with HTTP status {status}, and an invalid one with {foreign}"
        ), None
    result = f"the service verifies your certificate (HTTP status {status}), and refuses an invalid one ({foreign})"
    found = Check(_NAME, result + _doubt(status))
    if status not in _REFUSALS and status_of(()) == status:
        repair = outside(
            "let it require a certificate, unless it must serve everybody; in nginx, set ssl_verify_client on"
        )
        found = _warning(f"{result}, but clients without a certificate also get {status}", _unless_page(496, repair))
    return found, lambda chain: status_of(chain) == status


def _doubt(status: int) -> str:
    """Return what a status says beyond the check of the certificate."""
    if status in _NO_UPSTREAM:
        return "; its own calls to other services may fail, which only its log shows"
    return "; its access rules may refuse your service" if status in _REFUSALS else ""


def _unless_page(refusal: int, repair: Remedy) -> str:
    """Return the advice for a good status to a bad client. The status cannot tell an admission from a page about the refusal."""
    page = outside("give that page the status 403").given(
        f"if it is an error page, as with error_page {refusal} in nginx"
    )
    return str(page.otherwise(repair, "if it is the answer of the application"))


def _warning(problem: str, remedy: str = VERIFY_CLIENTS) -> Check:
    return Check(_NAME, problem, remedy, is_warning=True)
