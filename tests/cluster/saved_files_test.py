"""A server with HTTPS and ACLs, and its commands, with files as other tools save them."""

from __future__ import annotations

import json
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

from caserver.cli import main
from caserver.pki.certificates import load_certificate, uri_sans
from tests.testkit.builders import saved
from tests.testkit.processes.cluster import Cluster, Node, free_ports, give_back, keygen
from tests.testkit.programs import openssl
from tests.testkit.rigs.nodes import CLUSTER_ID, TRUST_DOMAIN

TOKEN = "7b1f2a3c-1111-4222-8333-444455556666"
WEB = f"spiffe://{TRUST_DOMAIN}/ns/default/dc/dc1/svc/web"
CONFIGURATION = "/v1/connect/ca/configuration"
POWERSHELL = saved.TEXT["PowerShell"]


class Site:
    """The server, and the directory with the files of its operator."""

    def __init__(self, directory: Path, https_port: int) -> None:
        self.directory, self.node = directory, Node("", directory, 0, 0, 0)
        self.environ = {
            "CONSUL_HTTP_ADDR": f"https://127.0.0.1:{https_port}",
            "CONSUL_HTTP_TOKEN": f"{TOKEN}\r\n",
            "CONSUL_CACERT": str(directory / "issuing.crt"),
            "CONSUL_CLIENT_CERT": str(directory / "combined.pem"),
            "CONSUL_CLIENT_KEY": str(directory / "combined.pem"),
        }

    def text(self, name: str) -> str:
        return (self.directory / name).read_text()

    def save(self, name: str, content: bytes) -> str:
        (self.directory / name).touch(0o600)
        (self.directory / name).write_bytes(content)
        return str(self.directory / name)

    def certify(self, name: str, issuer: str | None, *extensions: str) -> None:
        key, certificate = (str(self.directory / f"{name}.{kind}") for kind in ("key", "crt"))
        by = (
            ()
            if issuer is None
            else ("-CA", f"{self.directory}/{issuer}.crt", "-CAkey", f"{self.directory}/{issuer}.key")
        )
        added = [word for each in extensions for word in ("-addext", each)]
        new = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", key, "-out", certificate)
        openssl.run("req", "-x509", "-config", "/dev/null", *new, "-subj", f"/CN={name}", "-days", "99", *by, *added)

    def csr(self, *names: str) -> str:
        request = ("-key", str(self.directory / "https.key"), "-subj", "/CN=web", "-text")
        return openssl.run("req", "-new", *request, "-addext", f"subjectAltName={','.join((f'URI:{WEB}', *names))}")

    def run(self, *words: str) -> int:
        return main(list(words), self.environ)

    def configuration(self) -> dict:
        return self.node.get(CONFIGURATION, token=TOKEN).json()


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    (port,) = free_ports(1)
    site = Site(tmp_path_factory.mktemp("files"), port)
    ca = ("basicConstraints=critical,CA:TRUE", "keyUsage=critical,keyCertSign", "subjectKeyIdentifier=hash")
    site.certify("company", None, *ca)
    site.certify("issuing", "company", *ca)
    site.certify("https", "issuing", "subjectAltName=IP:127.0.0.1")
    site.certify("mesh", None, *ca, f"subjectAltName=URI:spiffe://{TRUST_DOMAIN}")
    combined = site.save("combined.pem", POWERSHELL(site.text("https.key") + site.text("https.crt")))
    settings = {
        "cert_file": combined,
        "key_file": combined,
        "ca_file": site.save("clients.crt", saved.PEM["accents of Windows"](site.text("issuing.crt"))),
        "verify_incoming": True,
        "cluster_secret_file": site.save("secret", POWERSHELL(f"{keygen()}\n")),
        "acl": {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": TOKEN}},
    }
    ports = Path(site.save("ports.hcl", POWERSHELL(f"ports {{ https = {port} }}\n")))
    connect = {"ca_config": {"cluster_id": CLUSTER_ID}}
    with Cluster(site.directory / "ca", ["n1"], settings=settings, connect=connect, extra_files=[ports]) as cluster:
        site.node = cluster.start_ready().nodes[0]
        yield site
    give_back([port])


@pytest.mark.parametrize("way", saved.PEM)
def test_the_issuing_ca_alone_is_trusted(site: Site, way: str):
    file = site.save("ca.crt", saved.PEM[way](site.text("issuing.crt")))

    assert site.run("connect", "ca", "roots", f"-ca-file={file}") == 0


def test_another_ca_is_not_trusted(site: Site):
    assert site.run("connect", "ca", "roots", f"-ca-file={site.directory}/mesh.crt") == 1


@pytest.mark.parametrize("way", saved.TEXT)
def test_token_configuration_and_rules(site: Site, way: str):
    save = saved.TEXT[way]
    token = f"-token-file={site.save('token', save(TOKEN + chr(10)))}"
    document = save(json.dumps({"Provider": "consul", "Config": {"LeafCertTTL": "24h"}}, indent=2))
    rules = site.save("rules.hcl", save('service "web" {\n  policy = "write"\n}\n'))

    assert site.run("connect", "ca", "plan", token, f"-config-file={site.save('ca.json', document)}") == 0
    assert site.node.put("/v1/connect/ca/plan", document, token=TOKEN).status == 200
    assert site.run("acl", "policy", "create", token, f"-name={way.replace(' ', '-')}", f"-rules=@{rules}") == 0


@pytest.mark.parametrize("way", saved.PEM)
def test_a_csr_is_signed(site: Site, way: str, capsys: pytest.CaptureFixture[str]):
    csr = saved.PEM[way](site.csr())

    assert site.run("connect", "ca", "sign", "-format=pem", site.save("web.csr", csr)) == 0
    assert uri_sans(load_certificate(capsys.readouterr().out)) == (WEB,)
    assert site.node.put("/v1/connect/ca/sign", csr, token=TOKEN).json()["Service"] == "web"


def test_a_csr_may_ask_for_the_dns_names_of_its_leaf(site: Site, capsys: pytest.CaptureFixture[str]):
    own, other = (site.save(name, site.csr(f"DNS:{name}.service.consul").encode()) for name in ("web", "db"))

    assert site.run("connect", "ca", "sign", own) == 1
    assert site.run("connect", "ca", "update", "LeafDNSNames={service}.service.consul") == 0
    assert site.run("connect", "ca", "sign", own) == site.run("connect", "ca", "doctor", f"-csr={own}") == 0
    assert site.run("connect", "ca", "sign", other) == 1
    assert "only its URI and web.service.consul are allowed" in capsys.readouterr().err


def test_only_the_blocks_of_an_own_root_are_stored(site: Site):
    both = site.text("mesh.crt") + site.text("mesh.key")
    stored = set()
    for save in saved.PEM.values():
        file = site.save("both.pem", save(both))

        assert site.run("connect", "ca", "update", f"PrivateKey=@{file}", f"RootCert=@{file}") == 0
        stored.add((site.configuration()["ModifyIndex"], site.configuration()["Config"]["RootCert"]))

    assert [certificate for _, certificate in stored] == [site.text("mesh.crt")], "one change for all spellings"


def test_an_empty_or_ambiguous_file_changes_nothing(site: Site, capsys: pytest.CaptureFixture[str]):
    assert site.run("connect", "ca", "rotate") == 0  # to a generated root
    before, key = site.configuration(), f"PrivateKey=@{site.directory}/company.key"
    empty = site.save("empty.crt", b"")
    both = site.save("both.pem", (site.text("company.key") + site.text("company.crt")).encode())

    assert site.run("connect", "ca", "update", key, f"RootCert=@{empty}") == 1
    assert f"cannot read {empty} (it is empty)" in capsys.readouterr().err
    assert site.run("connect", "ca", "update", f"PrivateKey=@{both}") == 1
    assert "PrivateKey: holds a certificate that is not RootCert" in capsys.readouterr().err
    assert site.configuration() == before


def test_an_empty_token_file_is_named(site: Site, capsys: pytest.CaptureFixture[str]):
    empty = site.save("token", b"\r\n")

    assert site.run("acl", "policy", "list", f"-token-file={empty}") == 1
    assert f"The token file {empty} is empty" in capsys.readouterr().err


def test_a_repeated_key_of_an_auth_method_is_refused(site: Site, capsys: pytest.CaptureFixture[str]):
    file = site.save("method.json", POWERSHELL('{"BoundIssuer": "a",\n"BoundIssuer": "b"}'))

    assert site.run("acl", "auth-method", "create", "-name=m", f"-config=@{file}") == 1
    assert capsys.readouterr().err.endswith('key "BoundIssuer" is given twice in one object\n')


def test_text_beside_the_stored_root_is_never_stored_or_dropped(site: Site, capsys: pytest.CaptureFixture[str]):
    root, key = site.text("mesh.crt"), site.text("mesh.key")
    assert site.run("connect", "ca", "update", f"PrivateKey={key}", f"RootCert={root}") == 0
    before = site.configuration()
    cut_off = site.save("cut.crt", (root + textwrap.indent(key, "# ") + site.text("company.crt")[:200]).encode())
    longer = openssl.run("x509", "-in", f"{site.directory}/mesh.crt", "-signkey", f"{site.directory}/mesh.key")

    assert site.run("connect", "ca", "update", f"RootCert=@{cut_off}", "LeafCertTTL=50h") == 1
    assert "RootCert: a certificate is cut off" in capsys.readouterr().err
    assert site.run("connect", "ca", "update", f"PrivateKey={longer}{key}") == 1
    assert site.run("connect", "ca", "update", f"PrivateKey={root}{key}") == 0
    assert site.configuration() == before
