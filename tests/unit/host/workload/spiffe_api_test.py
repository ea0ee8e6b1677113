from __future__ import annotations

import asyncio
from collections.abc import Mapping

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_der_private_key

from caserver.errors import InvalidRequest, PermissionDenied, Unavailable
from caserver.host.workload.attestation import Caller, Services, of_everyone, of_users
from caserver.host.workload.spiffe_api import follow, x509_bundles, x509_svids
from tests.testkit.builders.mesh import TRUST_DOMAIN
from tests.testkit.doubles.identities import Host

HEADER = {"workload.spiffe.io": "true"}
WEB, API = 1001, 1002
OWNERS = {"web": WEB, "api": API, "admin": API}


def caller(host: Host, user: int = WEB, services: Services | None = None) -> Caller:
    return Caller(user, services or of_users(OWNERS), host)


async def test_a_caller_gets_its_certificate_with_key_and_roots() -> None:
    host = Host(*OWNERS)
    leaf = host.identities.leaves["web"]

    (svid,) = (await anext(follow(caller(host), HEADER, x509_svids))).svids

    certificate = x509.load_der_x509_certificate(svid.x509_svid)
    assert load_der_private_key(svid.x509_svid_key, None).public_key() == certificate.public_key()
    assert (svid.spiffe_id, svid.hint) == (leaf.spiffe_id, "web")
    assert host.identities.bundle is not None
    assert svid.bundle == host.identities.bundle.roots[0]


async def test_the_chain_and_all_roots_travel_without_separators() -> None:
    host = Host("web")
    host.add_root()
    host.renew()
    bundle = host.identities.bundle

    (svid,) = (await anext(follow(caller(host), HEADER, x509_svids))).svids
    (found,) = (await anext(follow(caller(host), HEADER, x509_bundles))).bundles

    assert bundle is not None
    assert len(bundle.roots) == len(host.identities.leaves["web"].chain) == 2
    assert svid.x509_svid == b"".join(host.identities.leaves["web"].chain)
    assert svid.bundle == found.value == b"".join(bundle.roots)
    assert found.key == f"spiffe://{TRUST_DOMAIN}"


async def test_the_default_identity_is_the_first_one_by_name() -> None:
    host = Host(*OWNERS)

    answer = await anext(follow(caller(host, API), HEADER, x509_svids))

    assert [svid.hint for svid in answer.svids] == ["admin", "api"]


async def test_only_a_changed_answer_is_sent() -> None:
    host = Host(*OWNERS)
    answers = follow(caller(host), HEADER, x509_svids)
    before = await anext(answers)
    following = asyncio.ensure_future(anext(answers))
    await asyncio.sleep(0)

    host.renew("api")
    for _ in range(5):
        await asyncio.sleep(0)
    assert not following.done()
    host.renew("web")

    assert (await following).svids[0].x509_svid != before.svids[0].x509_svid


async def test_a_stream_ends_when_the_identity_is_taken_away() -> None:
    host, owners = Host(*OWNERS), dict(OWNERS)
    answers = follow(caller(host, services=of_users(owners)), HEADER, x509_svids)
    await anext(answers)

    owners["web"] = API
    host.publish(host.identities)

    with pytest.raises(PermissionDenied, match="no identity for user 1001"):
        await anext(answers)


@pytest.mark.parametrize("metadata", [{}, {"workload.spiffe.io": "True"}, {"Workload.SPIFFE.io": "true"}])
async def test_a_call_without_the_security_header_is_refused(metadata: Mapping[str, str]) -> None:
    with pytest.raises(InvalidRequest):
        await anext(follow(caller(Host("web")), metadata, x509_bundles))


@pytest.mark.parametrize("user", [4711, 65534])  # the second one is "nobody", as in many containers
def test_whoever_can_open_the_socket_of_a_service_gets_it(user: int) -> None:
    host = Host("web", "api")

    assert caller(host, user, of_everyone("web")).granted().leaves == (host.identities.leaves["web"],)


def test_no_other_identity_takes_the_place_of_the_default_one() -> None:
    with pytest.raises(Unavailable, match="admin"):
        caller(Host("api"), API).granted()


def test_further_identities_may_come_later() -> None:
    assert [leaf.service for leaf in caller(Host("admin"), API).granted().leaves] == ["admin"]


def test_callers_wait_for_the_first_answer_of_a_server() -> None:
    with pytest.raises(Unavailable):
        caller(Host()).granted()
