from __future__ import annotations

from datetime import timedelta

import pytest
from msgspec.structs import replace

from caserver.common.text.fields import Secret
from caserver.pki.certificates import load_certificate, read_all
from caserver.pki.diagnosis import Root, TrustBundle
from caserver.pki.one_path import one_path
from caserver.pki.peer_roots import check_peer_roots, names_roots, verifies_with, without_roots
from tests.testkit.builders import mesh
from tests.testkit.builders.certificate_request import asking_for

NOW, DAY = mesh.NOW, timedelta(days=1)
FIRST = mesh.root("ec-256", name="pri-00000001.consul.ca.11111111.consul")
SECOND, ACTIVE = mesh.root("ec-384"), mesh.root("ec-521")
LINKS = (
    mesh.crossed(ACTIVE, old=SECOND, old_key="ec-384", days=10),
    mesh.crossed(SECOND, old=FIRST, old_key="ec-256", start=NOW - 2 * DAY, days=7),
)
NEW, OLD = mesh.leaf(ACTIVE, "ec-521") + "".join(LINKS), mesh.leaf(FIRST, "ec-256")
SHORT = mesh.leaf(ACTIVE, "ec-521", replace(mesh.order(), not_after=mesh.order().not_before + 900)) + "".join(LINKS)


def checks(
    *trusted,
    own="",
    former=(FIRST, SECOND),
    verifies=True,
    domain=mesh.TRUST_DOMAIN,
    cluster_id="",
    statuses=(None, None),
):
    """Check a server that names its roots only if we have no certificate."""
    roots = [load_certificate(each) for each in trusted]
    listed = (*(Root("former", each, None, "", active=False) for each in former), Root("a", ACTIVE, LINKS, "", True))
    return check_peer_roots(
        TrustBundle(domain, listed, cluster_id=cluster_id),
        NOW,
        request=b"\r" + b"".join(each.subject.public_bytes() for each in roots if not own),
        served_pem=SHORT,
        own_pem=own,
        accepts=lambda chain: not verifies or bool(one_path(chain, roots, ())),
        http_status=lambda chain: statuses[not (chain and one_path(chain, roots, ()))],
    )


@pytest.mark.parametrize("statuses", [(200, 400), (403, 400), (404, 403), (200, 401), (200, 495)])
@pytest.mark.parametrize(("trusted", "is_outdated"), [(ACTIVE, False), (SECOND, True)])
def test_requests_show_the_roots_of_a_server_whose_handshake_accepts_everything(trusted, is_outdated, statuses):
    roots, peer = checks(trusted, own=NEW, verifies=False, statuses=statuses)

    assert (peer.severity, "has not loaded" in roots.result, bool(roots.remedy)) == ("ok", is_outdated, is_outdated)


@pytest.mark.parametrize(("status", "is_doubted"), [(200, False), (502, True)])
def test_a_bad_gateway_is_not_taken_for_a_working_service(status, is_doubted):
    _, peer = checks(ACTIVE, own=NEW, verifies=False, statuses=(status, 400))

    assert ("calls to other services may fail" in peer.result) == is_doubted


@pytest.mark.parametrize("statuses", [(200, 200), (400, 400), (200, 502), (200, 302), (None, 400), (200, None)])
def test_only_the_refusal_of_a_forged_leaf_shows_that_a_server_verifies(statuses):
    assert [each.severity for each in checks(ACTIVE, own=NEW, verifies=False, statuses=statuses)] == ["warning"] * 2


@pytest.mark.parametrize("own", ["", NEW], ids=["names", "handshakes"])
@pytest.mark.parametrize(("trusted", "days"), [((FIRST,), 5), ((FIRST, SECOND), 7), ((SECOND, ACTIVE), None)])
def test_a_service_breaks_when_leaves_lose_the_first_certificate_that_it_needs(own, trusted, days):
    (found,) = checks(*trusted, own=own)

    assert (found.fails_at and round((found.fails_at - NOW) / DAY)) == days
    assert bool(found.remedy) == bool(days)


@pytest.mark.parametrize("own", ["", OLD], ids=["names", "handshakes"])
def test_a_withdrawn_root_is_found_beside_the_active_one(own):
    assert "withdrawn" in checks(FIRST, ACTIVE, own=own, former=[SECOND])[-1].result


def test_the_root_of_another_cluster_is_no_problem():
    (found,) = checks(ACTIVE, mesh.root("ec-256", name="pri-00000001.consul.ca.99999999.consul"))

    assert not found.remedy


@pytest.mark.parametrize(("cluster_id", "is_ours"), [("11111111-2222", True), ("99999999-2222", False)])
def test_with_a_chosen_trust_domain_the_cluster_id_tells_whose_root_it_is(cluster_id, is_ours):
    found = checks(FIRST, ACTIVE, former=[SECOND], domain="example.org", cluster_id=cluster_id)

    assert ("withdrawn" in found[-1].result) == is_ours


def test_without_evidence_nothing_counts_as_checked():
    namesake = mesh.root("ec-256", name="root of ec-521")
    for (found,) in (
        checks(),
        checks(FIRST, own=OLD),
        checks(FIRST, own=NEW, verifies=False)[:1],
        checks(namesake, former=[namesake]),
    ):
        assert (found.result[:11], found.is_warning) == ("not checked", True)


def loaded(*pems):
    return read_all("".join(pems)) if pems else []


NAMESAKE, PARTNER = (
    mesh.root("ec-384", name="pri-00000001.consul.ca.11111111.consul"),
    mesh.root("ec-384", name="other"),
)
NEXT = mesh.root("ec-521", name="pri-00000002.consul.ca.11111111.consul")


@pytest.mark.parametrize(
    ("named", "roots", "gone", "expected"),
    [
        ((FIRST, NEXT), (FIRST, NEXT), (), True),
        ((NEXT, PARTNER), (NEXT,), (FIRST,), True),
        ((FIRST,), (FIRST, NEXT), (), False),
        ((PARTNER, NEXT), (NEXT,), (PARTNER,), False),
        ((FIRST, NEXT), (NEXT,), (), False),  # after a restart, only its name shows a withdrawn root
        ((PARTNER,), (NEXT,), (), None),
        ((), (NEXT,), (FIRST,), None),
        ((FIRST,), (NAMESAKE,), (FIRST,), None),
    ],
)
def test_names_show_missing_and_withdrawn_roots(named, roots, gone, expected):
    request = b"\r" + b"".join(each.subject.public_bytes() for each in loaded(*named))

    assert names_roots(request, loaded(*roots), loaded(*gone), []) is expected


@pytest.mark.parametrize(
    ("trusted", "own", "roots", "expected"),
    [
        ((SECOND, ACTIVE), NEW, (SECOND, ACTIVE), True),
        ((SECOND,), NEW, (SECOND, ACTIVE), False),
        ((FIRST,), mesh.leaf(ACTIVE, "ec-521"), (FIRST, ACTIVE), False),
        ((FIRST, ACTIVE), NEW, (ACTIVE,), False),
        ((ACTIVE,), NEW, (ACTIVE,), True),
        ((), NEW, (ACTIVE,), None),  # it refuses this service
        (None, NEW, (ACTIVE,), None),  # it accepts everything
    ],
)
def test_handshakes_show_missing_and_withdrawn_roots(trusted, own, roots, expected):
    def accepts(chain, _key):
        return trusted is None or bool(one_path(chain, loaded(*trusted), ()))

    gone, key = [] if FIRST in roots else loaded(FIRST), Secret("")

    assert verifies_with(loaded(*roots), gone, (loaded(own), key), [(loaded(OLD), key)], accepts) is expected


def test_only_roots_do_not_count_in_a_served_chain():
    leaf, link, other = loaded(NEW)

    assert without_roots([leaf, other, link, *loaded(FIRST)], [leaf, link, other], []) == [leaf, link, other]
    assert without_roots([leaf, link], [leaf], [link]) == [leaf]
    assert without_roots([leaf, link], [leaf], loaded(ACTIVE)) == [leaf, link]


def checks_of_request(request, own=""):
    bundle = TrustBundle(mesh.TRUST_DOMAIN, (Root("f", FIRST, None, "", False), Root("a", ACTIVE, LINKS, "", True)))
    trusted = loaded(FIRST, ACTIVE)
    return check_peer_roots(
        bundle,
        NOW,
        request=request,
        served_pem=SHORT,
        own_pem=own,
        accepts=lambda it: bool(one_path(it, trusted, ())),
        http_status=None,
    )


@pytest.mark.parametrize("version", ["1.2", "1.3"])
def test_a_service_that_asks_only_for_other_cas_refuses_mesh_clients(version):
    (found,) = checks_of_request(asking_for(PARTNER, mesh.root("ec-256", name="a\x1b[2J"), version=version))

    assert ("refuses mesh clients" in found.result, "CN=other" in found.result) == (True, True)
    assert (found.is_warning, found.result.isprintable(), "roots.pem" in found.remedy) == (True, True, True)


@pytest.mark.parametrize("string", [b"\x03\x05\x00ther", b"\x14\x05\xfcther"], ids=["bits", "Latin-1"])
def test_an_unreadable_name_of_a_ca_is_not_ours(string):
    request = asking_for(PARTNER)
    assert b"\x13\x05other" in request

    (found,) = checks_of_request(request.replace(b"\x13\x05other", string))

    assert "refuses mesh clients" in found.result


@pytest.mark.parametrize(
    ("message", "own"),
    [
        (asking_for(), ""),
        (asking_for(PARTNER)[:-3], ""),
        (asking_for(PARTNER, ACTIVE), ""),
        (asking_for(SECOND), ""),
        (asking_for(PARTNER), NEW),
        (asking_for(PARTNER), OLD),
    ],
    ids=["no names", "truncated", "also ours", "cross-signer", "accepts a new leaf", "accepts an old leaf"],
)
def test_no_refusal_of_mesh_clients_is_claimed_without_evidence(message, own):
    assert not any("mesh clients" in each.result for each in checks_of_request(message, own))
