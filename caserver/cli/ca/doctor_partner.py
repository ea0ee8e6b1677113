"""``doctor -cert`` for the leaf of a partner. It is checked against the roots that our services get of that partner."""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime
from typing import TYPE_CHECKING

from cryptography import x509
from msgspec.json import decode

from caserver.cli.calls import routes
from caserver.cli.calls.api import API, CallFailed
from caserver.cli.frame.failures import Action
from caserver.common.text.forms import WrongForm, certificates
from caserver.common.text.times import format_time
from caserver.errors import InvalidConfig
from caserver.pki.bundle_list import BundleList
from caserver.pki.certificates import load_certificate, uri_sans
from caserver.pki.chain import time_fault
from caserver.pki.checks import Check
from caserver.pki.diagnosis import check_server_name
from caserver.pki.paths import leaf_refusal
from caserver.pki.spiffe import domain_of
from caserver.remedies import Remedy, outside, replace_partner_file, run

if TYPE_CHECKING:
    from caserver.common.answers.federation import BundlesRequest


def check_partner_leaf(api: API, pem: str, own_domain: str, now: datetime, server_name: str = "") -> list[Check]:
    """Return the checks of a leaf with its chain; none unless the caller can see that it is from a partner."""
    chain = []
    with suppress(WrongForm, InvalidConfig):
        chain = [*map(load_certificate, certificates(pem))]
    identity = "".join(uri_sans(chain[0])[:1]) if chain else ""
    if (domain := domain_of(identity)) in {None, own_domain.lower()}:
        return []
    try:
        partners = api.ask(Action("read the partners"), routes.GET_CA_PARTNERS)["Partners"]
    except CallFailed:
        return []
    if (partner := next((each for each in partners if each["TrustDomain"] == domain), None)) is None:
        return []
    leaf = Check("leaf", f"{identity} of the partner {domain}")
    if not (services := partner["Services"]):
        remedy = outside(f"give each service that accepts it to `caserver partners set {domain} -service`")
        return [leaf, Check("chain", "no service gets the roots of this partner", fails_at=now).with_remedy(remedy)]
    request: BundlesRequest = {"Services": services}
    answer = api.send(Action("read the roots of the partner"), routes.POST_CA_BUNDLES, body=request)
    bundles = [each for each in decode(answer.body, type=BundleList).partners if each.trust_domain == domain]
    if not bundles:
        remedy = outside(f"use a token with service:write for {services[0]}")
        return [
            leaf,
            Check("chain", "not checked: your token gets no roots of it", is_warning=True).with_remedy(remedy),
        ]
    roots = [*map(x509.load_der_x509_certificate, bundles[0].roots)]
    refresh = (
        run("partners", to="see our last fetch") if partner["URLs"] else replace_partner_file(partner["TrustDomain"])
    )
    return [
        leaf,
        _check_time(chain[0], now),
        _check_chain(chain, roots, ", ".join(services), refresh, now),
        *check_server_name(chain[0], server_name),
    ]


def _check_time(leaf: x509.Certificate, now: datetime) -> Check:
    begins, ends = map(format_time, (leaf.not_valid_before_utc, leaf.not_valid_after_utc))
    if not time_fault(leaf, now):
        return Check("validity", f"valid until {ends}")
    return Check("validity", f"the leaf is only valid from {begins} to {ends}", "get a new leaf from the partner", now)


def _check_chain(
    chain: list[x509.Certificate], roots: list[x509.Certificate], services: str, refresh: Remedy, now: datetime
) -> Check:
    leaf, *sent = chain
    if not leaf_refusal(leaf, *([each for each in part if not time_fault(each, now)] for part in (sent, roots))):
        return Check("chain", f"leads to a root of the partner, which these services get: {services}")
    remedy = refresh.given("if the partner has a new root").otherwise(
        outside("get a new leaf with its whole chain from the partner"), "if our copy of its roots is current"
    )
    return Check("chain", "it leads to no root that we have of this partner", fails_at=now).with_remedy(remedy)
