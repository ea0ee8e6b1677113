"""Find out why services reject a certificate, and say it to the person who must repair it.

``caserver doctor`` shows these checks. They are pure: certificates, trust bundle and time are arguments.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from ipaddress import ip_address
from itertools import takewhile

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec import Struct, field

from caserver.common.net.tls_errors import NOT_TLS, GreetsFirst
from caserver.common.text.fields import ROOT_ID_SHOWN, Secret
from caserver.common.text.forms import WrongForm, certificates
from caserver.common.text.pem import NO_PEM
from caserver.common.text.quoting import last_argument
from caserver.common.text.times import format_time
from caserver.errors import InvalidConfig, InvalidCSR
from caserver.pki import keys
from caserver.pki.carried_path import certifies, in_one_path
from caserver.pki.certificates import extension, key_id, load_certificate, public_key_der, uri_sans
from caserver.pki.chain import OVERLAP_MIN, leads_to, same_authority, time_fault, unexpired
from caserver.pki.checks import Check, check_service_names, fault_of_own_leaf
from caserver.pki.csr import read_csr
from caserver.pki.csr_names import require_within
from caserver.pki.dns_names import dns_names
from caserver.pki.given_chain import key_usage_fault
from caserver.pki.granted_names import by_kind, host_names
from caserver.pki.java_paths import java_fault, order_fault
from caserver.pki.one_path import one_path
from caserver.pki.paths import leaf_refusal, refusal
from caserver.pki.post_quantum.parameters import name_of_key
from caserver.pki.sizes import is_full
from caserver.pki.spiffe import ServiceID, is_chosen, parse_service_uri
from caserver.remedies import Remedy, outside, run

_SPARE = timedelta(minutes=10)  # a cross-signed certificate that hardly outlives a leaf may be absent by design
_WHOLE = "services that validate the whole chain, as java-spiffe does,"
_UNREACHED = "FormerRootsUnreached"
_ALERTS_OF_SETTINGS = ("ILLEGAL_PARAMETER", "HANDSHAKE_FAILURE", "UNSUPPORTED_CERTIFICATE", "INSUFFICIENT_SECURITY")
_FETCH_ROOTS = "let them fetch /v1/connect/ca/roots again, or restart them"

# A leaf that is fetched by hand is never renewed.
_USE_LEAF = (
    "use the file cert.pem of the workload agent, or without an agent the file that `caserver cert -cert-out` writes"
)


class Root(Struct, frozen=True):
    """A root, as ``/v1/connect/ca/roots`` serves it. Other members are ignored."""

    id: str = field(name="ID")
    pem: str = field(name="RootCert")
    intermediates: tuple[str, ...] | None = field(name="IntermediateCerts")
    signing_key_id: str = field(name="SigningKeyID")
    active: bool = field(name="Active")
    create_index: int = field(name="CreateIndex", default=0)

    def __str__(self) -> str:
        return f"root {self.id[:ROOT_ID_SHOWN]}"

    def chain(self, at: datetime) -> list[x509.Certificate]:
        """Return the certificates that follow a leaf under this root."""
        return [load_certificate(pem) for pem in unexpired(self.intermediates or (), at)]


class TrustBundle(Struct, frozen=True):
    """The roots that services trust."""

    trust_domain: str = field(name="TrustDomain")
    roots: tuple[Root, ...] = field(name="Roots")
    distrusted: tuple[str, ...] = ()  # IDs; not part of the answer with the roots
    cluster_id: str = ""  # for the names of generated roots; by default, the trust domain begins with it

    @property
    def unless_namesake(self) -> str:
        """The end of a finding that takes a leaf of this trust domain for a leaf of this CA."""
        return ", unless it is from another CA with the same trust domain" if is_chosen(self.trust_domain) else ""

    def accepting(
        self, start: Iterable[x509.Certificate], chain: Sequence[x509.Certificate], at: datetime
    ) -> list[Root]:
        """Return the roots to which ``chain`` leads from a certificate of ``start``, the nearest first."""
        found, reached = list[Root](), list(start)
        for each in reached:  # grows
            found += [root for root in self.roots if root not in found and leads_to(each, load_certificate(root.pem))]
            reached += [hop for hop in chain if hop not in reached and leads_to(each, hop)]
        return [root for root in found if unexpired([root.pem], at)]


def check_bundle(bundle: TrustBundle, now: datetime, *, all_know_active: bool = False) -> Check:
    """Check that services accept new leaves, whichever root they know.

    ``all_know_active``: no service has only former roots, so the chain need not reach them.
    """
    active = next((root for root in bundle.roots if root.active), None)
    if active is None:
        return Check(
            "chains",
            "the CA has no active root and signs nothing",
            "wait up to 30 s until the leader has made the first root",
            now,
        )
    chain = active.chain(now)
    # A cross-signed certificate has the key of its root, so it is another certificate of the issuer.
    issuers = [
        each
        for each in (load_certificate(active.pem), *chain)
        if keys.colon_hex(key_id(each) or b"") == active.signing_key_id
    ]
    accepting = bundle.accepting(issuers, chain, now)
    refusing = _unreached(bundle, chain, accepting, now)
    sure = _within_overlap(bundle, issuers, chain, now)
    on_path = _on_carried_path(bundle, active, issuers, now)
    refusing += [root for root in sure if root not in on_path]
    if all_know_active:
        refusing, accepting, sure = ([root for root in each if root.active] for each in (refusing, accepting, sure))
    if refusing:
        # Links past their overlap count here: services have had that whole time to get the root that the link certifies.
        return _refusal_check(refusing, [active, *on_path], now)
    for root in accepting:
        anchor = load_certificate(root.pem)
        if fault := refusal(_issuers_under(anchor, issuers), chain, [anchor], bundle.trust_domain):
            return _strict_check("chains", root, fault, now)._replace(code="" if root.active else _UNREACHED)
    return _check_new_chains(bundle, active, issuers, now) or _acceptance_check(sure, bundle)


def _unreached(bundle: TrustBundle, chain: list[x509.Certificate], accepting: list[Root], now: datetime) -> list[Root]:
    """Return the roots that a service may know, but that the chain does not reach."""
    # A root may be listed only because leaves of a later former root have chains to it.
    former = [] if _is_full(chain, accepting, now) else accepting
    passed = [each for root in former for each in bundle.accepting(root.chain(now), (), now)]
    return [root for root in bundle.roots if root not in (*accepting, *passed) and unexpired([root.pem], now)]


def _is_full(chain: Sequence[x509.Certificate], reached: Sequence[Root], now: datetime) -> bool:
    """Return whether the chain lacks the room to go on from the roots that it has reached."""
    further = [each for root in reached for each in root.chain(now)[:1] if each not in chain]
    sizes, others = ([len(each.public_bytes(Encoding.DER)) for each in found] for found in (chain, further))
    return is_full(sizes, max(others, default=0))


def _issuers_under(root: x509.Certificate, issuers: list[x509.Certificate]) -> list[x509.Certificate]:
    """Add a root that was renewed with the signing key: a service that knows it needs no chain."""
    is_renewed = root not in issuers and any(
        same_authority(root, each) and key_id(root) == key_id(each) for each in issuers
    )
    return [root, *issuers] if is_renewed else issuers


def _acceptance_check(sure: list[Root], bundle: TrustBundle) -> Check:
    known = "the root" if len(sure) == 1 else f"any one of the {len(sure)} roots"
    if 0 < len(sure) < len(bundle.roots):
        known = " or ".join(map(str, sure))
    return Check("chains", f"services that know {known} accept new leaves")


def _refusal_check(refusing: list[Root], accepting: list[Root], now: datetime) -> Check:
    problem = f"services that know only {' or '.join(map(str, refusing))} reject new leaves"
    oldest = min(root.create_index for root in accepting)
    if all(root.create_index > oldest for root in refusing):  # every bundle with one of them has that older root
        return Check("chains", problem, "give programs with a copy of it the whole trust bundle", is_warning=True)
    return Check("chains", problem, _FETCH_ROOTS, now, code=_UNREACHED, subject=refusing[0].id)


def _within_overlap(
    bundle: TrustBundle, issuers: list[x509.Certificate], chain: list[x509.Certificate], now: datetime
) -> list[Root]:
    """Return the roots that the chain reaches without cross-signed certificates whose overlap may have ended."""
    roots = [load_certificate(root.pem) for root in bundle.roots]
    recent = [
        each
        for each in chain
        if now - each.not_valid_before_utc < OVERLAP_MIN or not any(same_authority(each, root) for root in roots)
    ]
    return bundle.accepting([each for each in issuers if each in (*recent, *roots)], recent, now)


def _on_carried_path(bundle: TrustBundle, active: Root, issuers: list[x509.Certificate], now: datetime) -> list[Root]:
    """Return the roots that a new leaf reaches. After a return to a former root, it carries only one branch of the chain."""
    offered = unexpired(active.intermediates or (), now)
    own = list(takewhile(lambda pem: not certifies(pem, active.pem), offered))
    listed = [root.pem for root in sorted(bundle.roots, key=lambda each: each.create_index)]
    carried = [load_certificate(pem) for pem in (*own, *in_one_path(active.pem, offered[len(own) :], listed))]
    return bundle.accepting(
        [each for each in issuers if each in (*carried, load_certificate(active.pem))], carried, now
    )


def _check_new_chains(
    bundle: TrustBundle, active: Root, issuers: list[x509.Certificate], now: datetime
) -> Check | None:
    """Apply the rules for whole chains to the intermediates of the active root."""
    chain, roots = active.chain(now), [load_certificate(root.pem) for root in bundle.roots]
    path = one_path([issuers[0], *chain], roots, chain) if issuers else ()
    for each in chain if path else ():
        if any(leads_to(below, each) for below in path) and not one_path([each, *chain], roots, ()):
            problem = f"{_WHOLE} reject new leaves: {order_fault([each], roots, now)}"
            return Check("chains", problem, "upgrade the servers, and let the services get new leaves", now)
    return _library_check("chains", [each for each in path if each in chain], roots, ())


def _library_check(
    name: str, path: Sequence[x509.Certificate], roots: Sequence[x509.Certificate], names: Iterable[x509.GeneralName]
) -> Check | None:
    """Warn of CA certificates that only Java or SPIFFE libraries reject."""
    fault = java_fault(path, roots, names)
    problem = f"Java services reject leaves: {fault}" if fault else next(filter(None, map(key_usage_fault, path)), None)
    remedy = "if you run such services, install a corrected chain; a cross-signed certificate goes when you withdraw its issuer"
    return Check(name, problem, remedy, is_warning=True) if problem else None


def _strict_check(name: str, root: Root, fault: str, now: datetime) -> Check:
    problem = f"services that know only {root} may reject leaves, above all those written in Go: {fault}"
    return Check(name, problem, "rotate to another root" if root.active else _FETCH_ROOTS, now, subject=root.id)


def check_certificate(
    pem: str, bundle: TrustBundle, now: datetime, *, key: Secret | None = None, server_name: str = "", host: str = ""
) -> list[Check]:
    """Check a leaf with its chain, as a service presents it, its private key, and the name that its clients verify.

    ``host`` stands in for a missing ``server_name``, unless the leaf has no names: then its clients go by its SPIFFE ID.
    """
    try:
        given = [load_certificate(block) for block in certificates(pem)]
    except WrongForm as exc:
        problem = "there is no readable certificate in PEM" if exc.cause == NO_PEM else exc.cause
        return [Check("leaf", problem, f"{exc.remedy}; or {_USE_LEAF}", now)]
    except InvalidConfig:
        given = []
    leaf = next((each for each in given if not _is_ca(each)), None)
    if leaf is None:
        return [Check("leaf", _why_no_leaf(given, bundle), _USE_LEAF, now)]
    checks = [_check_name(leaf, bundle, now)]
    if not checks[0].remedy:
        service = parse_service_uri(uri_sans(leaf)[0]).service
        renewal = outside(
            "get a new leaf, and let the service load it. If a workload agent manages it, read the agent's log"
        )
        # A leaf that is fetched by hand lacks the names of a host. With another token, it counts as a further holder.
        renewal = renewal.otherwise(_new_leaf(service), "otherwise, with the token that has fetched this leaf")
        checks += [_check_time(leaf, now, renewal), _check_chain(leaf, given, bundle, now, renewal)]
        verified = server_name or (host if host_names(leaf) else "")
        checks += [*check_service_names([service]), *check_server_name(leaf, verified)]
    return checks if key is None else [*checks, _check_key(public_key_der(leaf), key)]


def has_mldsa_key(pem: str) -> bool:
    """Return whether the first certificate of a text has an ML-DSA key; False if it is unreadable."""
    with suppress(ValueError, InvalidConfig):
        return any(name_of_key(public_key_der(load_certificate(each))) for each in certificates(pem)[:1])
    return False


def _why_no_leaf(given: Sequence[x509.Certificate], bundle: TrustBundle) -> str:
    """``openssl req -x509`` marks the self-signed certificate of a site as that of a CA."""
    if not given:
        return "there is no readable certificate in PEM"
    first = given[0]
    if first.subject != first.issuer or any(first == load_certificate(root.pem) for root in bundle.roots):
        return "there are only certificates of CAs, no leaf"
    return "the certificate is self-signed, and neither a leaf nor a root of this mesh"


def _is_ca(certificate: x509.Certificate) -> bool:
    constraints = extension(certificate, x509.BasicConstraints)
    return constraints is not None and constraints.ca


def _check_name(leaf: x509.Certificate, bundle: TrustBundle, now: datetime) -> Check:
    uris = uri_sans(leaf)
    try:
        service = parse_service_uri(uris[0] if len(uris) == 1 else "")
    except InvalidCSR:
        holder = ", ".join(uris) or leaf.subject.rfc4514_string() or "nobody"
        problem = f"the certificate is for {holder}, not for a service of this mesh"
        return Check("leaf", problem, "services need a leaf of this CA; check the address or the file", now)
    if service.trust_domain != bundle.trust_domain.lower():
        problem = (
            f"the leaf of {service.service} is from another CA: its trust domain is {service.trust_domain}, "
            f"here it is {bundle.trust_domain}"
        )
        return Check(
            "leaf",
            problem,
            "get a leaf of this CA; to ask the other one, use -http-addr; if it should be a partner, see whether `caserver partners` lists it, and use a token with operator:read",
            now,
        )
    usage = extension(leaf, x509.KeyUsage)
    if usage is not None and (usage.key_cert_sign or usage.crl_sign):
        problem = f"the leaf of {service.service} may sign certificates or CRLs, so SPIFFE libraries reject it"
        return Check("leaf", problem, fails_at=now).with_remedy(_new_leaf(service.service, to="get a leaf of this CA"))
    names = f", with the names {', '.join(found)}" if (found := host_names(leaf)) else ""
    return Check("leaf", f"service {service.service} in datacenter {service.datacenter}{names}")


def check_server_name(leaf: x509.Certificate, server_name: str) -> list[Check]:
    """Warn if clients that verify this name reject the leaf."""
    name, names = server_name.lower().removesuffix("."), host_names(leaf)
    is_address = False
    with suppress(ValueError):
        name, is_address = str(ip_address(name)), True
    if not name or name in names:
        return []
    remedy = "if clients use another name, give it in -server-name; otherwise see: caserver help names"
    if is_address:
        dns_names, _ = by_kind(names)
        own = next((each for each in dns_names if "*" not in each), "")
        verify = f"the DNS name {own}" if own else "a DNS name, which the service must get first"
        remedy = f"let clients verify {verify}; nginx matches no IP address, and takes the name in proxy_ssl_name. For clients that must verify the address, see: caserver help names"
    return [Check("server name", f"clients that verify {name} reject the leaf", remedy, is_warning=True)]


def _new_leaf(service: str, to: str = "") -> Remedy:
    return run(f"cert -cert-out=leaf.crt -key-out=leaf.key {last_argument(service)}", to=to)


def _check_time(leaf: x509.Certificate, now: datetime, renewal: Remedy) -> Check:
    begins, ends = leaf.not_valid_before_utc, leaf.not_valid_after_utc
    if now < begins:
        problem = f"the leaf is not valid before {format_time(begins)}; for the CA it is {format_time(now)}"
        return Check("validity", problem, fails_at=now).with_remedy(
            outside("one CA server had a wrong clock: run NTP on all").then(renewal)
        )
    if now > ends:
        return Check("validity", f"the leaf expired at {format_time(ends)}", fails_at=ends).with_remedy(renewal)
    if now > ends - (ends - begins) / 10:  # caserver renews earlier
        problem = f"the leaf expires at {format_time(ends)}, and the service has not loaded the next one"
        return Check("validity", problem, fails_at=ends).with_remedy(renewal)
    return Check("validity", f"valid until {format_time(ends)}")


def _check_chain(
    leaf: x509.Certificate, given: Sequence[x509.Certificate], bundle: TrustBundle, now: datetime, renewal: Remedy
) -> Check:
    """Compare the roots to which the given chain leads with those to which the complete one leads."""
    if given[0] != leaf:
        problem = "the certificate of a CA comes first, but TLS needs the leaf first"
        return Check("chain", problem, "move the leaf to the top of the file, the others below it", now)
    sent = [each for each in given[1:] if time_fault(each, now) is None]
    known = [each for root in bundle.roots for each in root.chain(now)]
    own = next(iter(bundle.accepting([leaf], [*sent, *known], now)), None)
    if own is None:
        issuer = leaf.issuer.rfc4514_string()
        problem = f"this CA no longer knows the issuer {issuer}: its root was removed, or the chain is incomplete"
        return Check("chain", problem + bundle.unless_namesake, fails_at=now, needs_reload=True).with_remedy(renewal)
    for root in bundle.roots:  # a withdrawal also removes the roots that have cross-signed the distrusted one
        if root.id in bundle.distrusted and own in (root, *bundle.accepting([load_certificate(root.pem)], known, now)):
            problem = f"services reject the leaf after the withdrawal of the distrusted {root}"
            return Check("chain", problem, needs_reload=True).with_remedy(renewal)
    accepting = bundle.accepting([leaf], sent, now)
    roots = [load_certificate(root.pem) for root in bundle.roots]
    whole = one_path(
        [leaf, *sent, *own.chain(now)],
        roots,
        [*sent, *(each for each in own.chain(now) if each.not_valid_after_utc > leaf.not_valid_after_utc + _SPARE)],
    )
    complete = bundle.accepting([leaf], whole[1:], now)
    if missing := [str(root) for root in complete if root not in accepting]:
        who = f"services that know only {' or '.join(missing)}" if accepting else "all services"
        problem = f"an intermediate certificate is missing or expired: {who} reject the leaf"
        return Check("chain", problem, fails_at=now).with_remedy(
            outside("give the service the whole file with all certificates").otherwise(renewal)
        )
    found = _check_paths(given, accepting, roots, now, renewal)
    return found or Check("chain", f"leads to the {'active' if own.active else 'former'} {own}")


def _check_paths(
    given: Sequence[x509.Certificate],
    accepting: list[Root],
    roots: list[x509.Certificate],
    now: datetime,
    renewal: Remedy,
) -> Check | None:
    """Apply the rules of Go and Java to a complete chain."""
    leaf, sent = given[0], [each for each in given[1:] if time_fault(each, now) is None]
    for root in accepting:
        if fault := leaf_refusal(leaf, sent, [load_certificate(root.pem)]):
            return _strict_check("chain", root, fault, now)
    if fault := order_fault(given, roots, max(now, leaf.not_valid_before_utc)):
        return Check("chain", f"{_WHOLE} reject the leaf: {fault}", fails_at=now).with_remedy(renewal)
    return _library_check("chain", sent, roots, extension(leaf, x509.SubjectAlternativeName) or ())


def _check_key(public_key: bytes, key: Secret) -> Check:
    try:
        if keys.public_key_der(keys.load_private_key(key).public_key()) == public_key:
            return Check("key", "the private key fits")
        problem = "the private key does not fit"
    except InvalidConfig as exc:
        problem = exc.detail
    return Check("key", problem, "use the key that was written together with this file, or make both again")


def check_csr(
    pem: str,
    *,
    trust_domain: str,
    datacenter: str,
    domains: tuple[str, ...] = (),
    granted: Mapping[str, Sequence[str]] | None = None,
    key: Secret | None = None,
    key_type_of: Callable[[str], str] = lambda _: "",
) -> list[Check]:
    """Check a CSR as the CA does before it signs. ``granted`` has further names and addresses, by service.

    ``key_type_of`` returns the parameter set of ML-DSA that the leaves of a service may have.
    """
    try:
        named = read_csr(pem, trust_domain=trust_domain, datacenter=datacenter)
        service = named.service_id.service
        own = (granted or {}).get(service, ())
        names, addresses = by_kind((*dns_names(service, domains), *own))
        require_within(named, names, tuple(ip_address(each).packed for each in addresses), own)
        public_key = named.proven_key()
    except InvalidCSR as exc:
        if exc.remedy:
            return [Check("CSR", exc.bare_detail).with_remedy(exc.remedy)]
        uri = ServiceID(trust_domain, datacenter, "SERVICE").uri
        remedy = (
            "create it again, with the name of the service: openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 "
            f'-nodes -keyout web.key -out web.csr -subj / -addext "subjectAltName=critical,URI:{uri}"'
        )
        return [Check("CSR", exc.detail, remedy)]
    if (name := name_of_key(public_key)) not in {"", allowed := key_type_of(service)}:
        problem = f"the key of the CSR is {name}, but leaves of {service} have {allowed or 'no ML-DSA'} keys"
        return [
            Check("CSR", problem, f"create it again with an {allowed or 'EC'} key, or see: caserver help post-quantum")
        ]
    checks = [Check("CSR", f"the CA can sign it for the service {service}"), *check_service_names([service])]
    return checks if key is None else [*checks, _check_key(public_key, key)]


def check_connection(error: OSError, address: str) -> Check:
    """Explain why a server presented no certificate."""
    reason = getattr(error, "reason", None) or error.strerror or str(error)
    if isinstance(error, socket.gaierror):
        problem, remedy = f"nobody knows the name in {address}", "correct the name, or repair DNS"
    elif isinstance(error, ConnectionRefusedError):
        problem = f"nothing listens on {address}"
        remedy = "start the service, or correct the port, or let the service listen at this address"
    elif isinstance(error, TimeoutError):
        problem = f"{address} does not answer"
        remedy = "check the firewall, the service, and whether this is its port for TLS"
    elif isinstance(error, GreetsFirst):
        problem = f"{address} greets before TLS, like MariaDB or a mail server, so caserver cannot see its certificate"
        remedy = "check its files with -cert. If its workload agent has `check` for this port, remove that setting"
    elif reason in NOT_TLS:
        problem = f"{address} answers without TLS, perhaps with plain HTTP"
        remedy = "turn TLS on there, or use the port of its proxy"
    else:
        problem = f"{address} ended the TLS handshake without a certificate ({reason})"
        remedy = (
            "a proxy may need the name that clients use: -server-name. If the port expects the PROXY protocol or "
            "STARTTLS, check the files with -cert. Otherwise check that the service allows TLS 1.3, or ciphers for the key "
            "of its leaf (ECDHE-ECDSA for an EC key), that no address filter refuses this machine, and read its log"
        )
    return Check("connection", problem, remedy)


def present_failure(checks: Sequence[Check], now: datetime) -> Check | None:
    """Return the first check that shows why a certificate is rejected now."""
    return next((each for each in checks if each.fails_at and each.fails_at <= now and not each.is_warning), None)


def check_acceptance(
    error: OSError | None, address: str, now: datetime, own: Sequence[Check] = (), cause: Check | None = None
) -> Check:
    """Explain whether a server accepted our certificate.

    ``own`` are the checks of that certificate, and ``cause`` is a finding at the server that explains a refusal.
    """
    if error is None:
        return Check("peer", f"{address} accepts your certificate")
    problem = f"{address} rejects your certificate ({getattr(error, 'reason', None) or error})"
    if fault := present_failure(own, now):
        return fault_of_own_leaf(problem, fault, now)
    remedy = (
        "read the log of the service, and check that its settings for TLS allow the curve and key type of your leaf"
    )
    reason = getattr(error, "reason", None) or ""
    if may_be_stale := not reason.endswith(_ALERTS_OF_SETTINGS):
        stale = "the service may have a stale trust bundle: let it fetch /v1/connect/ca/roots again, or restart it"
        remedy = stale if reason.endswith("UNKNOWN_CA") else f"read the log of the service; {stale}"
    return Check("peer", problem, cause.remedy if cause else remedy, now, needs_reload=may_be_stale and not cause)
