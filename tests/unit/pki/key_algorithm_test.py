"""A private key is refused for its algorithm, in whichever form it comes."""

import ssl
import subprocess

import pytest

from caserver.client.client import ClientError, ClientSettings, _tls_context
from caserver.common.text.fields import Secret
from caserver.errors import InvalidConfig
from caserver.pki.certificates import load_certificate
from caserver.pki.keys import load_private_key
from caserver.server.config.listener_tls import read_certificate
from caserver.server.config.tls_settings import TLSFiles
from caserver.server.keys.private_keys import OperatorKey
from caserver.server.providers.vault.tls_files import Certificates, tls_context
from tests.testkit.programs.new_openssl import PYTHON, needs_new_openssl

pytestmark = [needs_new_openssl, pytest.mark.program]

FORMS = ("seed-only", "priv-only", "seed-priv")  # of RFC 9881
LISTEN = """
import sys
from pathlib import Path
from caserver.server.config.listener_tls import read_certificate
from caserver.server.config.tls_settings import TLSFiles
for key in map(Path, sys.argv[1:]):
    read_certificate(TLSFiles(key.with_suffix(".crt"), key, None, verify_incoming=False))
    print(key.stem)
"""


def openssl(*arguments):
    return subprocess.check_output([PYTHON.resolve().with_name("openssl"), *arguments], text=True)


def mldsa_key(form, bits=65):
    return openssl("genpkey", "-algorithm", f"ML-DSA-{bits}", "-provparam", f"ml-dsa.output_formats={form}")


def pair(directory, form):
    key = directory / f"{form}.key"
    key.write_text(mldsa_key(form))
    openssl("req", "-x509", "-key", key, "-subj", "/CN=test", "-out", key.with_suffix(".crt"))
    return key.with_suffix(".crt"), key


@pytest.mark.parametrize("bits", [44, 65, 87])
@pytest.mark.parametrize("form", [*FORMS, "bare-seed", "bare-priv", "oqskeypair"])
def test_no_form_of_mldsa_can_be_an_operators_root(form, bits):
    with pytest.raises(InvalidConfig, match="caserver generates every ML-DSA root itself"):
        OperatorKey(Secret(mldsa_key(form, bits))).load()


@pytest.mark.parametrize(
    "algorithm", ["SLH-DSA-SHA2-128f", "ML-KEM-768", "SM2", "ED448", "EC -pkeyopt group:sect283k1"]
)
def test_no_conversion_is_advised_for_an_unsupported_algorithm(algorithm):
    with pytest.raises(InvalidConfig, match="unsupported key type; give an EC"):
        OperatorKey(Secret(openssl("genpkey", "-algorithm", *algorithm.split()))).load()


def test_a_listener_names_an_unsupported_algorithm(tmp_path):
    files = TLSFiles(tmp_path / "crt", tmp_path / "key", None, verify_incoming=False)
    openssl("genpkey", "-algorithm", "SM2", "-out", files.key_file)
    openssl("req", "-x509", "-key", files.key_file, "-subj", "/CN=test", "-out", files.cert_file)

    with pytest.raises(InvalidConfig, match=r"^key_file: .* has an unsupported key type"):
        read_certificate(files)


def test_the_key_of_a_leaf_needs_its_seed(tmp_path):
    certificate, key = pair(tmp_path, "seed-priv")
    certified = load_certificate(certificate.read_text()).public_key()

    assert load_private_key(Secret(key.read_text())).public_key() == certified
    with pytest.raises(InvalidConfig, match="ML-DSA key only with its seed"):
        load_private_key(Secret(mldsa_key("priv-only")))


@pytest.mark.parametrize("form", FORMS)
def test_tls_names_an_openssl_without_mldsa(tmp_path, form):
    certificate, key = pair(tmp_path, form)
    for use in (
        lambda: read_certificate(TLSFiles(certificate, key, None, verify_incoming=False)),
        lambda: tls_context(Certificates((), certificate.read_text(), Secret(key.read_text())), verify=False),
        lambda: _tls_context(ClientSettings(), certificate.read_text(), Secret(key.read_text()), ()),
    ):
        if ssl.OPENSSL_VERSION_INFO >= (3, 5):
            use()
            continue
        with pytest.raises((InvalidConfig, ClientError), match=r"an ML-DSA key, which OpenSSL \S+ cannot use"):
            use()


def test_a_listener_on_a_new_openssl_takes_every_form_but_no_foreign_key(tmp_path):
    keys = [pair(tmp_path, form)[1] for form in (*FORMS, "bare-seed")]
    keys[-1].write_text(mldsa_key("priv-only"))

    done = subprocess.run([PYTHON, "-c", LISTEN, *keys], capture_output=True, text=True, check=False)

    assert done.stdout.split() == list(FORMS)
    assert "KEY_VALUES_MISMATCH" in done.stderr
