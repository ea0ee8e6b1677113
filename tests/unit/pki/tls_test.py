"""TLS contexts: minimum version, mutual verification, and keys that are never written to a disk."""

from __future__ import annotations

import ssl
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, Encoding, PrivateFormat

from caserver.common.text.fields import Secret
from caserver.pki import keys
from caserver.pki.tls import (
    TLS12,
    TLS13,
    backend_context,
    certificate_requests,
    client_context,
    peer_uri,
    server_context,
)
from tests.testkit.builders import mesh
from tests.testkit.keys import private_key
from tests.testkit.traffic.memory_tls import KEY, LEAF, OTHER_ROOT, ROOT, WEB, connected


def test_peers_identify_each_other_by_uri():
    theirs, ours = connected(
        server_context(LEAF, KEY, ca_pems=[ROOT]), client_context(LEAF, KEY, ca_pems=[OTHER_ROOT, ROOT])
    )

    assert (peer_uri(theirs), peer_uri(ours)) == (WEB, WEB)
    assert ours.version() == "TLSv1.3"


@pytest.mark.quick(cases=2)
@pytest.mark.parametrize(
    ("old_key", "new_key"),
    [
        ("ec-256", "rsa-2048"),
        ("rsa-2048", "ec-256"),
        ("ec-384", "ec-521"),
        ("rsa-4096", "ec-384"),
        ("ec-224", "rsa-2048"),
    ],
)
def test_proxies_with_the_old_and_the_new_root_connect_in_both_roles(old_key: str, new_key: str):
    old, new = mesh.root(old_key), mesh.root(new_key)
    behind = {"cert_chain_pem": mesh.leaf(old, old_key, mesh.order("behind")), "key_pem": KEY, "ca_pems": [old]}
    crossed = mesh.crossed(new, old=old, old_key=old_key)
    ahead = {
        "cert_chain_pem": mesh.leaf(new, new_key, mesh.order("ahead")) + crossed,
        "key_pem": KEY,
        "ca_pems": [old, new],
    }

    for server, client in ((behind, ahead), (ahead, behind)):
        theirs, ours = connected(server_context(**server), client_context(**client))  # type: ignore[arg-type]
        assert {str(peer_uri(end)).rpartition("/")[2] for end in (theirs, ours)} == {"behind", "ahead"}


def test_a_required_client_certificate_is_enforced():
    with pytest.raises(ssl.SSLError, match="PEER_DID_NOT_RETURN_A_CERTIFICATE"):
        connected(server_context(LEAF, KEY, ca_pems=[ROOT]), client_context(None, None, ca_pems=[ROOT]))


def test_a_client_without_a_certificate_has_no_uri():
    theirs, _ = connected(server_context(LEAF, KEY, require_client=False), client_context(None, None, ca_pems=[ROOT]))

    assert peer_uri(theirs) is None


def test_a_client_certificate_of_another_ca_is_refused():
    with pytest.raises(ssl.SSLCertVerificationError):
        connected(server_context(LEAF, KEY, ca_pems=[OTHER_ROOT]), client_context(LEAF, KEY, ca_pems=[ROOT]))


@pytest.mark.parametrize("trusted", [[OTHER_ROOT], []])
def test_a_server_certificate_of_another_ca_is_refused(trusted: list[str]):
    with pytest.raises(ssl.SSLCertVerificationError):
        connected(server_context(LEAF, KEY, require_client=False), client_context(None, None, ca_pems=trusted))


def test_tls_12_needs_permission_and_uses_forward_secrecy():
    old_client = client_context(None, None, ca_pems=[ROOT], minimum=TLS12)
    old_client.maximum_version = TLS12

    _, ours = connected(server_context(LEAF, KEY, require_client=False, minimum=TLS12), old_client)

    assert ours.version() == "TLSv1.2"
    assert str(ours.cipher()).startswith("('ECDHE-ECDSA-")
    with pytest.raises(ssl.SSLError):
        connected(server_context(LEAF, KEY, require_client=False, minimum=TLS13), old_client)


@pytest.mark.parametrize(("version", "expected"), [(TLS12, 1), (TLS13, 0)])
def test_a_client_can_pause_only_after_its_own_chain_in_tls_12(version: ssl.TLSVersion, expected: int):
    """A probe waits there. A wait at any other message would only delay it."""
    client, pauses = client_context(LEAF, KEY, ca_pems=[ROOT], minimum=TLS12), []
    client.maximum_version = version
    requests = certificate_requests(client, lambda _: pauses.append(len(requests)))

    connected(server_context(LEAF, KEY, ca_pems=[ROOT], minimum=TLS12), client)

    assert pauses == [1] * expected  # after the request of the server, which follows the server's chain


def test_versions_below_tls_12_are_refused():
    with pytest.raises(ValueError, match=r"TLS below 1\.2"):
        client_context(None, None, ca_pems=[], minimum=ssl.TLSVersion.MINIMUM_SUPPORTED)


def test_requiring_client_certificates_needs_ca_certificates():
    with pytest.raises(ValueError, match="needs CA certificates"):
        server_context(LEAF, KEY)


def test_host_names_are_compared_only_on_request():
    assert not client_context(None, None, ca_pems=[ROOT]).check_hostname
    assert client_context(None, None, ca_pems=[ROOT], check_hostname=True).check_hostname


def test_a_wrong_key_is_refused_and_no_descriptor_leaks():
    before = len(list(Path("/proc/self/fd").iterdir()))

    with pytest.raises(ssl.SSLError):
        server_context(LEAF, keys.pkcs8_pem(private_key("ec-256")), require_client=False)
    with pytest.raises(ValueError, match="no PEM"):
        server_context(LEAF, Secret("garbage"), require_client=False)
    server_context(LEAF, KEY, require_client=False)

    assert len(list(Path("/proc/self/fd").iterdir())) == before


def test_an_encrypted_key_is_refused_without_a_prompt():
    locked = private_key(mesh.LEAF_KEY).private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"x"))

    with pytest.raises(ValueError, match="encrypted"):
        server_context(LEAF, Secret(locked.decode()), require_client=False)


def test_no_file_is_written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.chdir(tmp_path)

    client_context(LEAF, KEY, ca_pems=[ROOT])

    assert list(tmp_path.iterdir()) == []


def test_a_backend_trusts_the_system_only_without_ca_certificates(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    (tmp_path / "system.pem").write_text(ROOT)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "system.pem"))
    root, other = ssl.PEM_cert_to_DER_cert(ROOT), ssl.PEM_cert_to_DER_cert(OTHER_ROOT)

    assert root in backend_context().get_ca_certs(binary_form=True)
    assert backend_context(ca_pems=[OTHER_ROOT]).get_ca_certs(binary_form=True) == [other]
