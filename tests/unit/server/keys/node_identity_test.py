import ssl
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from caserver.pki import tls
from caserver.pki.certificates import LeafTemplate
from caserver.pki.keys import public_key_der
from caserver.pki.leaf_der import LeafSigner
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.node_identity import NodeIdentity, certified_name, node_uri
from tests.testkit.builders.mesh import root
from tests.testkit.keys import private_key

OLD, NEW = bytes(32), bytes([1]) * 32
NAMES = ("n1", "n2", "an odd/näme with a % and more than the sixty-four characters of a common name")


def identity(node: str, *secrets: bytes) -> NodeIdentity:
    return NodeIdentity(Keyring(secrets or (OLD,)), node)


def shake(client: ssl.SSLContext, server: ssl.SSLContext) -> tuple[ssl.SSLObject, ssl.SSLObject]:
    """Complete a handshake in memory, including the check of the client certificate."""
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = (
        client.wrap_bio(to_client, to_server, server_side=False),
        server.wrap_bio(to_server, to_client, server_side=True),
    )
    for _ in range(10):
        for end in ends:
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                continue
    for end in ends:
        with pytest.raises(ssl.SSLWantReadError):
            end.read()
    return ends


def names_seen(client: NodeIdentity, server: NodeIdentity) -> tuple[str | None, str | None]:
    client_end, server_end = shake(client.client_context(), server.server_context())
    return certified_name(client_end), certified_name(server_end)


def certificate(of: NodeIdentity) -> x509.Certificate:
    return x509.load_pem_x509_certificate(of._chain_pem.encode())


@pytest.mark.parametrize("node", NAMES)
def test_peers_know_each_others_names(node: str) -> None:
    assert names_seen(identity("n1"), identity(node)) == (node, "n1")


def test_connections_are_tls_1_3() -> None:
    client, _ = shake(identity("n1").client_context(), identity("n2").server_context())

    assert client.version() == "TLSv1.3"


def test_certificates_are_deterministic_and_never_expire() -> None:
    first, second = certificate(identity("n1")), certificate(identity("n1"))

    assert first == second
    assert (first.not_valid_before_utc.year, first.not_valid_after_utc.year) == (1970, 9999)
    assert certificate(identity("n2")).public_key() != first.public_key()
    assert certificate(identity("n1", NEW)).public_key() != first.public_key()


@pytest.mark.parametrize(
    ("ours", "theirs"),
    [((OLD,), (OLD, NEW)), ((OLD, NEW), (NEW, OLD)), ((NEW, OLD), (NEW,))],
    ids=["the new secret is added", "the new secret leads", "the old secret is dropped"],
)
def test_servers_connect_while_the_secret_is_replaced(ours: tuple[bytes, ...], theirs: tuple[bytes, ...]) -> None:
    assert names_seen(identity("n1", *ours), identity("n2", *theirs)) == ("n2", "n1")
    assert names_seen(identity("n2", *theirs), identity("n1", *ours)) == ("n1", "n2")


@pytest.mark.parametrize(("client", "server"), [((OLD,), (NEW,)), ((NEW, OLD), (OLD,))])
def test_a_certificate_of_an_unknown_secret_is_refused(client: tuple[bytes, ...], server: tuple[bytes, ...]) -> None:
    with pytest.raises(ssl.SSLError):
        shake(identity("n1", *client).client_context(), identity("n2", *server).server_context())


def test_a_client_without_a_certificate_is_refused() -> None:
    anonymous = tls.client_context(None, None, ca_pems=identity("n1")._authorities_pem)

    with pytest.raises(ssl.SSLError):
        shake(anonymous, identity("n1").server_context())


def test_a_missing_connection_has_no_name() -> None:
    assert certified_name(None) is None


def test_server_certificates_cannot_sign_and_escape_names() -> None:
    of = identity("n1")
    authority = x509.load_pem_x509_certificate(of._authorities_pem[0].encode())

    assert authority.extensions.get_extension_for_class(x509.BasicConstraints).value.path_length == 0
    assert certificate(of).extensions.get_extension_for_class(x509.BasicConstraints).value.ca is False
    assert node_uri("a/b %") == "spiffe://caserver.internal/node/a%2Fb%20%25"


def test_server_certificates_serve_only_the_two_ends_of_tls() -> None:
    purposes = certificate(identity("n1")).extensions.get_extension_for_class(x509.ExtendedKeyUsage).value

    assert {*purposes} == {ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH}


def test_repr_shows_no_key() -> None:
    assert repr(identity("n1")) == "NodeIdentity('n1')"


@pytest.mark.parametrize(
    ("uri", "name"),
    [
        ("spiffe://caserver.internal/node/n1", "n1"),
        ("spiffe://caserver.internal/node/%6e1", None),
        ("spiffe://caserver.internal/node/a/b", None),
        ("spiffe://other.internal/node/n1", None),
    ],
)
def test_a_name_has_exactly_one_spelling(uri: str, name: str | None) -> None:
    key = private_key("ec-256")
    leaf = LeafSigner(root("ec-256", start=datetime(2026, 1, 1, tzinfo=UTC)), key).sign(
        LeafTemplate(uri, public_key_der(key.public_key()), 1, 0, 60)
    )
    connection = SimpleNamespace(getpeercert=lambda **_: ssl.PEM_cert_to_DER_cert(leaf))

    assert certified_name(connection) == name
