"""Every form of a certificate, in every place that takes one."""

import base64
import gzip
import json
import re
from pathlib import Path
from ssl import DER_cert_to_PEM_cert

import pytest
import pytest_asyncio
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, pkcs7, pkcs12

from caserver.client import Client, ClientError, ClientSettings
from caserver.common.text import forms
from caserver.common.text.text_files import read_authorities, read_key
from caserver.errors import InvalidConfig
from caserver.pki.jws import keys_of_pem, keys_of_set, public_set
from caserver.pki.jwt_svid import key_set
from caserver.pki.keys import encode_pem, public_key_der
from caserver.server.config.listener_tls import read_certificate
from caserver.server.config.tls_settings import TLSFiles
from caserver.server.providers.vault import tls_files
from caserver.server.providers.vault.endpoint import VaultServer
from tests.testkit.api.acl_world import MASTER, put
from tests.testkit.api.partners import company_root
from tests.testkit.api.revoking import read
from tests.testkit.api.world import START
from tests.testkit.cli import at_leader, with_partners
from tests.testkit.doubles.partners import Domain
from tests.testkit.keys import key_pem, private_key

run = at_leader.run

CONFIG, KEY = company_root(START, "urn:example:pki"), private_key("ec-256")
PEM = CONFIG["RootCert"]
ROOT = x509.load_pem_x509_certificate(PEM.encode())
DER = ROOT.public_bytes(Encoding.DER)
BARE, TITLE = base64.b64encode(DER).decode(), f"{'*' * 40}\n* eu.example\n{'*' * 40}\n"
BUNDLE = json.dumps({"keys": [{"use": "x509-svid", "kty": "EC", "x5c": [BARE]}]}, indent=4)
OF_SPIRE = {"trust_domain": "eu.example", "x509_authorities": [{"asn1": BARE}], "jwt_authorities": []}
PKCS7 = pkcs7.serialize_certificates([ROOT], Encoding.DER)
FOR_SERVERS = bytes.fromhex("0a06082b06010505070301")  # a list of purposes, after its tag
CSR = x509.CertificateSigningRequestBuilder().subject_name(ROOT.subject).sign(KEY, SHA256())

FORMS = {
    "PEM with text": f"Bag Attributes\n{PEM}# end".replace("\n", "\r\n"),
    "PEM with its key": key_pem("ec-256") + PEM,
    "BOM": PEM.encode("utf-8-sig"),
    "UTF-16": PEM.encode("utf-16"),
    "TRUSTED CERTIFICATE": encode_pem("TRUSTED CERTIFICATE", DER + b"\x30\x0c\x30" + FOR_SERVERS),
    "DER": DER,
    "base64": base64.encodebytes(DER),
    "base64 of PEM": base64.b64encode(PEM.encode()),
    "PKCS#7": encode_pem("PKCS7", PKCS7),
    "PKCS#7 in DER": PKCS7,
    "list": TITLE + PEM,
}
BUNDLES = {
    "bundle": BUNDLE,
    "bundle in UTF-16": BUNDLE.encode("utf-16"),
    "kubectl": f'Defaulted container "server" out of: server, init\n{BUNDLE}\n',
    "from a terminal": f"\x1b[?2004l{BUNDLE}".replace("\n", "\r\n"),
    "list in the format spiffe": TITLE + BUNDLE,
    "show in JSON": json.dumps(OF_SPIRE),
    "list in JSON": json.dumps({"bundles": [OF_SPIRE], "next_page_token": ""}),
}
FORMS |= BUNDLES
WRONG = {  # the content, and what its refusal says
    "key": (key_pem("ec-256"), "private key"),
    "key in DER": (KEY.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption()), "private key"),
    "CSR": (CSR.public_bytes(Encoding.PEM), "a CSR"),
    "CSR in DER": (CSR.public_bytes(Encoding.DER), "a CSR"),
    "PKCS#12": (pkcs12.serialize_key_and_certificates(b"", KEY, ROOT, None, NoEncryption()), "openssl pkcs12"),
    "keystore": (b"\xfe\xed\xfe\xed\0\0\0\2" + DER, "Java keystore"),
    "HTML": ("<!DOCTYPE html>\n<title>Sign in</title>", "web page"),
    "gzip": (gzip.compress(PEM.encode()), "gunzip"),
    "JWK set": (BUNDLE.replace('"use"', '"note"'), "plain JWK set"),
    "empty": ("\n", "it is empty"),
}


net, world = with_partners.net, with_partners.world


class Places:
    """Each place gets the file, and returns the certificates that it has read (PEM), or its refusal."""

    def __init__(self, net, run, directory: Path):
        self.net, self.us, self.run = net, net.hosts["us.test"], run
        self.file, self.key = directory / "cas" / "given", directory / "key.pem"
        self.file.parent.mkdir()
        self.key.write_text(key_pem("ec-256"))

    async def give(self, content, *, in_directory):
        self.file.write_bytes(content.encode() if isinstance(content, str) else content)
        found = {}
        for name, place in vars(Places).items():
            if name.startswith("at_") and (in_directory or name != "at_ca_path"):
                try:
                    found[name] = await place(self)
                except (InvalidConfig, ClientError, OSError) as exc:
                    found[name] = f"{exc} {getattr(exc, 'remedy', '')}"
        return found

    async def _partner(self, flags, answer):
        async def serve(_url):
            return answer

        self.net.hosts["eu.test"] = serve
        text = await self.run(f"connect ca partner add -replace -service=none -trust-domain=eu.example {flags}", None)
        return "" if "Trust Domain" in text else text

    def _roots(self):
        return "".join(map(DER_cert_to_PEM_cert, self.us.foreign_roots))

    async def at_bundle(self):
        return await self._partner(f"-profile=file -bundle={self.file}", b"") or self._roots()

    async def at_endpoint(self):
        return await self._partner("-profile=https_web -url=https://eu.test", self.file.read_bytes()) or self._roots()

    async def at_endpoint_ca(self):
        flags = f"-profile=https_web -url=https://eu.test -endpoint-ca={self.file}"
        return await self._partner(flags, BUNDLE.encode()) or self.us.partner.endpoint.ca_pem

    async def at_root_cert(self):
        text = await self.run(f"connect ca update RootCert=@{self.file} PrivateKey=@{self.key}", None)
        return self.us.state.active_root.pem if "updated" in text else text

    async def at_install_chain(self):
        text = await self.run(f"connect ca install-chain {self.file}", None)
        return self.us.state.active_root.pem if "Error" not in text else text

    async def at_doctor(self):
        text = await self.run(f"connect ca doctor -cert={self.file}", None)
        return PEM if "only certificates of CAs" in text or "is self-signed" in text else text

    async def at_auth_method(self):
        raw = self.file.read_bytes()
        given = raw.decode() if raw.isascii() else base64.b64encode(raw).decode()  # JSON cannot hold other bytes
        config = {"JWKSURL": "https://127.0.0.1:1", "JWKSCACert": given, "BoundAudiences": ["a"], "BoundIssuer": "i"}
        answer = await put(self.us.world, "/v1/acl/auth-method", {"Name": "m", "Type": "jwt", "Config": config})
        if answer.status != 200:
            return answer.text
        await self.us.world.fetch("DELETE", "/v1/acl/auth-method/m", {"X-Consul-Token": MASTER})
        return "".join(forms.pem.certificates(read(answer)["Config"]["JWKSCACert"]))

    async def at_client(self):
        found = "".join(read_authorities(self.file, None))
        Client(ClientSettings(address="https://127.0.0.1:1", ca_file=self.file))
        return found

    async def at_ca_path(self):
        return "".join(read_authorities(None, self.file.parent))

    async def at_listener(self):
        return "".join(read_certificate(TLSFiles(self.file, self.key, self.file, True)).client_cas)

    async def at_vault(self):
        found = tls_files.read_certificates(VaultServer("https://vault.test", ca_file=self.file))
        tls_files.tls_context(found, verify=True)
        return "".join(found.authorities)


@pytest_asyncio.fixture
async def places(net, run, tmp_path):
    read(
        await put(net.hosts["us.test"].world, "/v1/connect/ca/configuration", {"Provider": "consul", "Config": CONFIG})
    )
    return Places(net, run, tmp_path)


@pytest.mark.slow
async def test_every_form_is_read_in_every_place(places):
    for form, content in FORMS.items():
        found = await places.give(content, in_directory=form not in BUNDLES)

        assert found == dict.fromkeys(found, PEM), form


@pytest.mark.slow
async def test_every_refusal_says_what_the_input_is_and_repeats_no_secret(places):
    for form, (content, reason) in WRONG.items():
        for place, text in (await places.give(content, in_directory=False)).items():
            assert reason in text, (form, place)
            assert not re.search("[A-Za-z0-9+/]{64}", text), (form, place)


@pytest.mark.parametrize("form", FORMS)
def test_the_reader_finds_the_certificate(form):
    content = FORMS[form]

    assert forms.certificates(content if isinstance(content, str) else forms.text_of(content)) == [PEM]


def test_joined_der_is_read_whole_and_pkcs7_begins_with_the_leaf():
    domain = Domain("eu.example")
    chain = [domain.leaf().chain[0], domain.root]
    unordered = pkcs7.serialize_certificates([*map(x509.load_der_x509_certificate, chain[::-1])], Encoding.DER)

    for raw in (b"".join(chain), unordered, b"\n".join(map(base64.b64encode, chain))):
        assert forms.certificates(forms.text_of(raw)) == [*map(DER_cert_to_PEM_cert, chain)]


@pytest.mark.parametrize("damaged", [PEM[1:], PEM.partition("\n")[2], PEM[:15], f"> {PEM}"], ids=range(4))
def test_a_certificate_that_is_passed_over_gets_a_warning(tmp_path, caplog, damaged):
    other = Domain("eu.example").bundle.pem
    (tmp_path / "cas").write_text(other + damaged)

    assert read_authorities(tmp_path / "cas", None) == [other]
    assert "a certificate is ignored because" in caplog.text


@pytest.mark.parametrize(
    ("content", "warning"),
    [
        (BUNDLE, "it is a SPIFFE bundle"),
        (json.dumps(OF_SPIRE), "it is a SPIFFE bundle"),
        (base64.b64encode(WRONG["PKCS#12"][0]).decode(), "PKCS#12"),
        (encode_pem("PKCS7", PKCS7)[:100], "cut off"),
        (f"> {PEM}", "text stands before its BEGIN"),
        (key_pem("ec-256"), ""),
        ('{"note": 1}', ""),
    ],
    ids=["bundle", "of SPIRE", "PKCS#12", "cut off", "disabled", "key", "note"],
)
def test_other_files_in_a_ca_directory_add_no_trust_and_stop_nothing(tmp_path, caplog, content, warning):
    other = Domain("us.example").bundle.pem
    (tmp_path / "ca.pem").write_text(other)
    (tmp_path / "beside").write_text(content)

    assert read_authorities(None, tmp_path) == [other]
    assert (warning in caplog.text, bool(caplog.text)) == (True, bool(warning))


def test_a_ca_file_with_several_trust_domains_gets_a_warning(tmp_path, caplog):
    other = Domain("us.example").bundle.pem
    (tmp_path / "cas").write_text(TITLE + PEM + TITLE.replace("eu.", "us.") + other)

    assert read_authorities(tmp_path / "cas", None) == [PEM + other]
    assert "eu.example, us.example" in caplog.text


def test_a_certificate_that_its_trust_settings_reject_is_not_trusted():
    other = Domain("eu.example").bundle.pem
    for_mail = b"\x30\x0c\x30" + FOR_SERVERS[:-1] + b"\x04"

    for settings in (b"\x30\x0c\xa0" + FOR_SERVERS, for_mail):
        assert forms.certificates(encode_pem("TRUSTED CERTIFICATE", DER + settings) + other) == [other]


@pytest.mark.parametrize("kind", [PrivateFormat.PKCS8, PrivateFormat.TraditionalOpenSSL])
@pytest.mark.parametrize("name", ["ec-256", "rsa-2048"])
def test_a_key_is_read_as_der_and_base64(tmp_path, name, kind):
    der, pem = (private_key(name).private_bytes(each, kind, NoEncryption()) for each in (Encoding.DER, Encoding.PEM))

    for content in (der, base64.b64encode(der), base64.b64encode(pem)):
        (tmp_path / "key").write_bytes(content)
        assert read_key(tmp_path / "key").reveal() == pem.decode()


def test_an_auth_method_gets_every_key_of_a_file_and_the_jwt_keys_of_a_bundle():
    public = [Domain(name).jwt.public for name in "ab"]
    two = encode_pem("PUBLIC KEY", public[0].der) + encode_pem("PUBLIC KEY", public_key_der(KEY.public_key()))
    bundle = {"keys": [*json.loads(BUNDLE)["keys"], *key_set(public[:1], "jwt-svid")]}
    beside_others = {"keys": [*bundle["keys"], *key_set(public[1:], "sig")]}

    assert len(keys_of_pem(two)) == 2
    assert [[key.id for key in keys_of_set(each)] for each in (bundle, beside_others)] == [["key of a"], ["key of b"]]
    assert public_set(bundle)["keys"][1]["use"] == "sig"  # as older servers need it
