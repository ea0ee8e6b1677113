"""``caserver doctor -tls``, ``-cert`` and ``-csr``: checks of one service or file. They load the certificate library."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from functools import partial
from itertools import takewhile
from operator import attrgetter

from msgspec.json import decode
from msgspec.structs import replace

from caserver.cli.ca.checkup import Checkup
from caserver.cli.ca.connect_ca import text_of
from caserver.cli.ca.doctor_partner import check_partner_leaf
from caserver.cli.ca.doctor_printer import Examination
from caserver.cli.ca.doctor_reloads import with_planned_reloads
from caserver.cli.ca.doctor_trial import WARNINGS, check_trial, fetch_trial
from caserver.cli.ca.notices import problems_of_server
from caserver.cli.calls import routes
from caserver.cli.calls.api import API
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import CommandFailed, Parsed, UsageError
from caserver.client.probe import Handshake, Probe, UnusableIdentity
from caserver.common.net.host_port import PORT_MAX
from caserver.common.net.ip_addresses import is_ip
from caserver.common.text.fields import Secret
from caserver.health.cluster import subjects_of
from caserver.health.judgement import Judgement
from caserver.pki import diagnosis, peer_roots
from caserver.pki.certificates import all_to_pem
from caserver.pki.checks import Check
from caserver.pki.diagnosis import TrustBundle, check_connection, has_mldsa_key
from caserver.pki.peer_requests import Chain
from caserver.pki.post_quantum.library import own_library
from caserver.pki.post_quantum.parameters import CLASSICAL, library_remedy

_SAMPLES = 20  # further handshakes at a port with several listeners
_OTHER_SITE = "If the port serves several sites, first give the name of the service in -server-name"


def check_subject(parsed: Parsed, key: Secret | None, api: API, checkup: Checkup) -> Examination:
    """Check the service, the certificate or the CSR that the flags name."""
    now = checkup.now
    caveats: Sequence[Check] = ()
    if parsed.text("trial"):
        checks = [_check_trial(parsed, api, has_mldsa_root=checkup.has_mldsa_root)]
        caveats = WARNINGS
    elif parsed.text("tls"):
        checks = _check_service(parsed, key, api, checkup)
    elif parsed.text("cert"):
        checks = _check_leaf(api, _read(parsed, "cert"), _bundle(api, checkup), now, key)
    else:
        checks = _check_csr(parsed, key, api, checkup)
    return Examination(Judgement([checkup.clock, *checks], {}), now, caveats)


def _bundle(api: API, checkup: Checkup) -> TrustBundle:
    """Return the roots, and mark those that ``ready`` reports as distrusted; it needs no token."""
    roots = checkup.facts.bundle["Roots"]
    problems = problems_of_server(api) if len(roots) > 1 else []
    distrusted = subjects_of("RootDistrusted", problems)
    return replace(
        decode(checkup.roots.body, type=TrustBundle),
        cluster_id=roots[0].get("ExternalTrustDomain", ""),
        distrusted=tuple(root["ID"] for root in roots if root["ID"] in distrusted),
    )


def _check_csr(parsed: Parsed, key: Secret | None, api: API, checkup: Checkup) -> list[Check]:
    headers = checkup.roots.headers
    datacenter = api.ask(Action("read the datacenter"), routes.GET_CA_STATUS)["Datacenter"]
    csr = _read(parsed, "csr")
    granted = _granted_names(api) if "X-Caserver-Grants" in headers else {}
    types = api.ask(Action("read the key types"), routes.GET_CA_ALGORITHMS) if checkup.has_mldsa_root else None
    return diagnosis.check_csr(
        csr,
        trust_domain=checkup.facts.bundle["TrustDomain"],
        datacenter=datacenter,
        domains=tuple(filter(None, headers.get("X-Caserver-Leaf-Domains", "").split(","))),
        granted=granted,
        key=key,
        key_type_of=lambda service: types["Services"].get(service, types["Leaves"]) if types else "",
    )


def _check_trial(parsed: Parsed, api: API, *, has_mldsa_root: bool) -> Check:
    probe, leaf = _probe(parsed), parsed.text("trial-leaf")
    trial = fetch_trial(api, parsed.text("trial"), "" if leaf == CLASSICAL else leaf)
    explain = partial(_check_failure, has_mldsa_root=has_mldsa_root)
    return check_trial(partial(_shake, parsed, probe), trial, parsed.text("tls"), explain)


def _granted_names(api: API) -> dict[str, list[str]]:
    grants = api.ask(Action("read the grants"), routes.GET_CA_SERVICES)["Services"]
    return {each["Service"]: [*each["DNSNames"], *each["IPAddresses"]] for each in grants}


def _read(parsed: Parsed, flag: str) -> str:
    return text_of(parsed.text(flag), f"-{flag}", may_be_der=True)


def _check_leaf(api: API, pem: str, bundle: TrustBundle, now: datetime, key: Secret | None = None) -> list[Check]:
    checks = diagnosis.check_certificate(pem, bundle, now, key=key)
    if of_partner := check_partner_leaf(api, pem, bundle.trust_domain, now):
        return [*of_partner, *checks[1:]]
    return checks


def _check_service(parsed: Parsed, key: Secret | None, api: API, checkup: Checkup) -> list[Check]:
    """Check the certificate and the roots of the service at -tls."""
    bundle, now, has_mldsa_root = _bundle(api, checkup), checkup.now, checkup.has_mldsa_root
    if bool(parsed.text("cert")) != (key is not None):
        raise UsageError("to present a certificate to -tls, give both -cert and -key")
    address, own = parsed.text("tls"), _read(parsed, "cert") if key else ""
    probe = _probe(parsed)
    chain, request, error = _connect(parsed, probe, own, key)
    if error is not None and not chain:
        return [_check_failure(error, address, has_mldsa_root=has_mldsa_root)]
    server_name, was_asked = parsed.text("server-name"), bool(key and (request or error))
    if of_partner := check_partner_leaf(api, chain, bundle.trust_domain, now, server_name):
        return [*of_partner, _check_acceptance_by_partner(error, address, now)] if was_asked else of_partner
    checks = diagnosis.check_certificate(chain, bundle, now, server_name=server_name, host=_dns_name(parsed))
    if checks[0].remedy and not server_name:  # it has shown no leaf of this mesh
        checks[0] = checks[0]._replace(remedy=f"{checks[0].remedy}. {_OTHER_SITE}")
    acceptance, of_own = [], []
    if was_asked:
        of_own, cause = _check_leaf(api, own, bundle, now), peer_roots.check_client_cas(bundle, request)
        acceptance = [diagnosis.check_acceptance(error, address, now, of_own, cause)]

    def accepts(other: Chain) -> bool:
        again, _, refusal = _connect(parsed, probe, all_to_pem(other), key)
        if refusal is not None and not again:  # it has not seen our chain
            raise refusal
        return refusal is None

    def http_status(other: Chain) -> int | None:
        return probe.http_status(_server_name(parsed), all_to_pem(other), key if other else None)

    try:
        found = peer_roots.check_peer_roots(
            bundle,
            now,
            request=request,
            served_pem=chain,
            own_pem="" if error else own,
            accepts=accepts,
            http_status=http_status,
            own_fault=diagnosis.present_failure(of_own, now),
        )
    except OSError as exc:
        found = [check_connection(exc, address)]
    found += _check_further_answers(probe, (_server_name(parsed), own, key), bundle, now)
    checks += [*_by_handshake(acceptance, found), *found]
    return with_planned_reloads(api, checks, chain, bundle.trust_domain, now)


def _by_handshake(acceptance: list[Check], found: list[Check]) -> list[Check]:
    """Return the result of the handshake with its limit, unless requests have shown more."""
    if not acceptance or any(each.name == acceptance[0].name for each in found):
        return []
    limit = Check(
        "requests", "not checked: after the handshake, the rules or the protocol of the service may still refuse you"
    )
    return acceptance if acceptance[0].remedy else [*acceptance, limit]


def _check_further_answers(
    probe: Probe, client: tuple[str, str, Secret | None], bundle: TrustBundle, now: datetime
) -> list[Check]:
    """Warn if an address gives different answers. All other checks have then seen only one of its processes."""
    answers = takewhile(
        attrgetter("chain"), (probe.shake(*client, is_brief=True) for _ in range(_SAMPLES * probe.is_shared()))
    )
    if len(kinds := {(each.chain, each.request) for each in answers}) <= 1:
        return []
    problem = "the address shows different certificates or roots, so several processes answer there"
    remedy = "stop the former process of the service, which `ss -ltnp` shows at that port"
    found = (each for chain, _ in sorted(kinds) for each in diagnosis.check_certificate(chain, bundle, now))
    if fault := diagnosis.present_failure([*found], now):
        return [Check("processes", f"{problem}; for one of them, {fault.result}", remedy, now)]
    return [Check("processes", problem, remedy, is_warning=True)]


def _check_acceptance_by_partner(error: OSError | None, address: str, now: datetime) -> Check:
    remedy = "check -cert with `caserver doctor -cert`; ask the partner whether that service gets our present roots"
    return diagnosis.check_acceptance(error, address, now, cause=Check("peer", "", remedy))


def _check_failure(error: OSError, address: str, *, has_mldsa_root: bool) -> Check:
    """Explain a failed handshake. A healthy service with an ML-DSA leaf ends it if our own library lacks ML-DSA."""
    found = check_connection(error, address)
    if has_mldsa_root and "HANDSHAKE_FAILURE" in str(getattr(error, "reason", "")) and not own_library().has_mldsa:
        cause = f"this command has {own_library().version}, so it cannot check a service with an ML-DSA leaf"
        return found._replace(
            result=f"{found.result}; {cause}",
            remedy=f"{library_remedy(own_library().version)}. If it fails again, {found.remedy}",
        )
    return found


def _server_name(parsed: Parsed) -> str:
    return parsed.text("server-name") or parsed.text("tls").rpartition(":")[0].strip("[]")


def _dns_name(parsed: Parsed) -> str:
    """Return the name in -tls; empty for an address or localhost, which say nothing about the clients."""
    name = _server_name(parsed)
    return "" if name == "localhost" or is_ip(name) else name


def _probe(parsed: Parsed) -> Probe:
    host, _, port = parsed.text("tls").rpartition(":")
    if "/" in host or not (port.isdecimal() and 0 < int(port) <= PORT_MAX):  # the system would wrap a larger one
        raise UsageError(f'cannot connect to "{parsed.text("tls")}": use -tls=host:port')
    return Probe((host.strip("[]"), int(port)))


def _connect(parsed: Parsed, probe: Probe, own: str, key: Secret | None) -> tuple[str, bytes, OSError | None]:
    """Return the certificates (PEM) that a TLS server presents, its request for ours, and why it ended the connection."""
    try:
        found = _shake(parsed, probe, own, key)
    except UnusableIdentity as exc:
        raise CommandFailed(f"Cannot use -cert with -key: {exc}\n{_identity_remedy(own)}") from exc
    return found.chain, found.request, found.error


def _identity_remedy(own: str) -> str:
    if has_mldsa_key(own) and not own_library().has_mldsa:
        return f"{own_library().version} cannot present an ML-DSA leaf; {library_remedy(own_library().version)}"
    return "Check them first, without -tls"


def _shake(parsed: Parsed, probe: Probe, own: str, key: Secret | None) -> Handshake:
    try:
        return probe.shake(_server_name(parsed), own, key, waits=key is not None)
    except ValueError as exc:
        name = (
            f', and a valid name in -server-name="{parsed.text("server-name")}"' if parsed.text("server-name") else ""
        )
        raise UsageError(f'cannot connect to "{parsed.text("tls")}": use -tls=host:port{name}') from exc
