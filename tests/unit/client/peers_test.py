"""An identity accepts a SPIFFE ID only from the roots of that ID's own trust domain."""

from __future__ import annotations

import asyncio
import ssl
from contextlib import suppress
from hashlib import sha256

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from msgspec.structs import replace

from caserver.client import ClientError, Identity
from caserver.client.directory import Directory
from caserver.client.leaf import Identities
from caserver.client.model.bundles import Bundles
from caserver.client.workload_api import WorkloadAPI
from caserver.common.net.unix_socket import UnixSocket
from caserver.host.workload.attestation import ServedSocket, of_everyone
from caserver.host.workload.files import write_files
from caserver.host.workload.grpc_server import serve
from caserver.host.workload.settings import Workload
from caserver.pki import tls
from tests.testkit.client.identities import Published, shake
from tests.testkit.doubles.identities import Host
from tests.testkit.doubles.partners import Domain
from tests.testkit.keys import private_key
from tests.testkit.processes.cluster import wait_for
from tests.testkit.waiting import HANG_LIMIT

OURS, A, B = Domain("ours.example", "ec-256"), Domain("a.example"), Domain("b.example", "ec-521")
WEB, API = (f"spiffe://ours.example/ns/default/dc/dc1/svc/{name}" for name in ("web", "api"))
A_DB, B_DB, OWN_JOB = "spiffe://a.example/db", "spiffe://b.example/db", "spiffe://ours.example/job/7"
PEERS = ["api", A_DB, "SPIFFE://B.example/db", OWN_JOB]


def federate(source, *partners, service="web"):
    bundles = Bundles(partners={each.name: each.partner(service) for each in partners})
    source.identities = replace(source.identities, version=source.identities.version + 1, bundles=bundles)


def web(*partners, service="web", **options):
    source = Published()
    source.identities = Identities(1, OURS.bundle, {"web": OURS.leaf(WEB)})
    federate(source, *partners, service=service)
    return source, Identity("web", source=source).context(**(options or {"peers": PEERS}))


def plain(leaf, make=tls.client_context, roots=OURS.bundle):
    return make(leaf.chain_pem, leaf.key, ca_pems=[roots.pem], minimum=tls.TLS12)


def accepts(context, leaf, roots=OURS.bundle):
    """Return whether the context accepts the peer; it must decide the same as server and as client."""
    results = set()
    for sides in ((plain(leaf, roots=roots), context), (context, plain(leaf, tls.server_context, roots))):
        try:
            results.add(bool(shake(*sides)))
        except ssl.SSLCertVerificationError:
            results.add(False)
    (result,) = results
    return result


@pytest.mark.quick(cases=3)
@pytest.mark.parametrize("signer", [OURS, A, B], ids=lambda each: each.name)
@pytest.mark.parametrize("uri", [API, OWN_JOB, A_DB, B_DB])
def test_a_trust_domain_speaks_only_for_itself(signer, uri):
    assert accepts(web(A, B)[1], signer.leaf(uri)) == uri.startswith(f"spiffe://{signer.name}/")


@pytest.mark.parametrize("uri", ["spiffe://a.example/DB", "spiffe://a.example/ns/default/dc/dc1/svc/api"])
def test_another_workload_of_a_partner_is_refused(uri):
    with pytest.raises(ssl.SSLCertVerificationError, match=f"but the peer is {uri}"):
        shake(plain(A.leaf(uri)), web(A)[1])


def test_any_service_means_our_trust_domain():
    _, context = web(A, any_service=True)

    assert [accepts(context, each) for each in (OURS.leaf(API), A.leaf(API), A.leaf())] == [True, False, False]


@pytest.mark.slow
def test_a_partner_counts_only_for_its_services_and_until_its_removal():
    assert not accepts(web(A, service="db")[1], A.leaf())
    source, context = web(A)
    assert accepts(context, A.leaf())

    federate(source)

    assert not accepts(context, A.leaf())
    assert not accepts(context, OURS.leaf(A_DB))


def test_a_root_with_the_name_of_ours_does_not_break_our_peers():
    copy = Domain("a.example", like=OURS.root)
    _, context = web(copy)

    assert [accepts(context, each) for each in (OURS.leaf(API), copy.leaf(API))] == [True, False]


@pytest.mark.parametrize("name", ["a.example", "c.example"], ids=["sorted first", "sorted last"])
def test_a_root_with_the_name_of_another_partners_does_not_break_its_peers(name):
    copy = Domain(name, like=B.root)
    _, context = web(copy, B, peers=[B_DB, f"spiffe://{name}/db"])

    assert [accepts(context, each) for each in (B.leaf(B_DB), copy.leaf(B_DB))] == [True, False]


def test_a_copy_is_ignored_beside_the_original_too():
    copy = Domain("a.example", like=B.root)
    source, context = web(B)
    partners = {copy.name: replace(copy.partner("web"), roots=(copy.root, B.root)), B.name: B.partner("web")}
    source.identities = replace(source.identities, version=9, bundles=Bundles(partners=partners))

    assert accepts(context, B.leaf())


def test_a_key_id_of_rfc_7093_belongs_to_its_root():
    point = private_key("ec-521").public_key().public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)
    owner = Domain("b.example", "ec-521", key_id=sha256(point).digest()[:20])

    assert accepts(web(Domain("a.example", like=owner.root), owner)[1], owner.leaf())


def test_a_partner_may_use_a_name_twice():
    former = Domain("b.example", like=B.root)
    source, context = web(B)
    both = Bundles(partners={B.name: replace(B.partner("web"), roots=(former.root, B.root))})
    source.identities = replace(source.identities, version=9, bundles=both)

    assert accepts(context, former.leaf())


def test_a_root_with_the_public_key_of_another_partners_does_not_break_its_peers():
    copy = Domain("a.example")
    copy.root = B.root[:-1] + bytes([B.root[-1] ^ 1])  # OpenSSL does not check the signature of a root

    assert accepts(web(copy, B)[1], B.leaf(B_DB))


@pytest.mark.parametrize("signer", [A, B], ids=["accepted before", "refused before"])
def test_a_resumed_session_counts_only_for_a_peer_that_was_accepted(signer):
    _, context = web(A, B)
    client = plain(signer.leaf(A_DB))
    client.maximum_version = tls.TLS12
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    first = client.wrap_bio(to_client, to_server)
    for side in (first, context.wrap_bio(to_server, to_client, server_side=True)) * 3:
        with suppress(ssl.SSLWantReadError, ssl.SSLCertVerificationError):
            side.do_handshake()
    assert first.session.has_ticket

    if signer is A:
        assert shake(client, context, first.session)[1].session_reused
    else:
        with pytest.raises(ssl.SSLCertVerificationError, match="no root of its trust domain"):
            shake(client, context, first.session)


@pytest.mark.parametrize("options", [{"is_ca": True}, {"usage": "key_cert_sign"}, {"usage": "crl_sign"}], ids=str)
def test_the_certificate_of_a_ca_is_no_peer(options):
    with pytest.raises(ssl.SSLCertVerificationError):
        shake(plain(OURS.leaf(API, **options)), web(any_service=True)[1])


@pytest.mark.parametrize("peer", ["spiffe://a.example", "spiffe://a.example/db/", "https://a.example/db"])
def test_a_malformed_id_is_a_mistake(peer):
    with pytest.raises(ValueError, match="not the SPIFFE ID of a workload"):
        web(peers=[peer])


@pytest.mark.slow
def test_partners_come_from_a_directory(tmp_path):
    found, workload = Host("web").identities, Workload("web", directory=tmp_path)
    write_files(workload, tmp_path, found.leaves["web"], found.bundle, "", (A.bundle,))
    source = Directory(tmp_path, "web", interval=0.01)
    with Identity("web", source=source) as identity:
        context = identity.context(peers=[A_DB])
        assert accepts(context, A.leaf(), found.bundle)

        (tmp_path / "federated/a.example.pem").write_text("damaged")
        assert "a.example.pem" in wait_for("a problem", lambda: identity.problem or None)
        assert accepts(context, A.leaf(), found.bundle)

        seen = source.identities.version
        write_files(workload, tmp_path, found.leaves["web"], found.bundle)
        assert source.wait(seen, HANG_LIMIT).foreign("web") == ()
        assert not accepts(context, A.leaf(), found.bundle)


async def test_partners_come_from_the_socket_of_the_agent(tmp_path):
    host = Host("web")
    host.federate({A.name: A.partner("web"), B.name: B.partner("db")})
    server = await serve(host, ServedSocket(UnixSocket(tmp_path / "agent"), of_everyone("web")))
    source = WorkloadAPI(f"unix:{tmp_path}/agent")
    with await asyncio.to_thread(Identity, "web", source=source) as identity:
        context, roots = identity.context(peers=PEERS), host.identities.bundle
        assert [accepts(context, each.leaf(), roots) for each in (A, B)] == [True, False]

        host.federate({})
        await asyncio.to_thread(source.wait, 1, 20)
        assert not accepts(context, A.leaf(), roots)
    await server.close()


@pytest.mark.parametrize("address", ["unix://host/path", "unix:path", "unix:", "/path"])
def test_a_socket_needs_an_absolute_path_and_no_host(address):
    with pytest.raises(ClientError, match="unix:///absolute/path"):
        WorkloadAPI(address)
