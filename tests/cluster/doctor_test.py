"""``caserver connect ca doctor`` with real servers and real TLS connections."""

from __future__ import annotations

import json
import socket
import ssl
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from caserver.cli import main
from caserver.common.text.fields import Secret
from caserver.pki.tls import TLS12, TLS13, server_context
from tests.testkit.builders import mesh
from tests.testkit.doubles.identities import Host
from tests.testkit.doubles.scripted_tcp import read_request, serving
from tests.testkit.processes.cluster import Cluster, wait_for


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("doctor")).start_ready() as cluster:
        yield cluster


@pytest.fixture(scope="module")
def leaf(cluster: Cluster) -> Any:
    return cluster.leader().get("/v1/agent/connect/ca/leaf/web").json()


@pytest.fixture(scope="module")
def root(cluster: Cluster) -> str:
    return str(cluster.leader().get("/v1/connect/ca/roots").json()["Roots"][0]["RootCert"])


class Doctor:
    """Runs the command against one server."""

    def __init__(self, cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
        self._address = cluster.followers()[0].url
        self._capsys = capsys

    def problems(self, *flags: str) -> dict[str, str]:
        """Return the problems by the name of the check."""
        code = main(["connect", "ca", "doctor", f"-http-addr={self._address}", "-format=json", *flags], {})
        out, err = self._capsys.readouterr()
        assert all(line.startswith("Waiting up to") for line in err.splitlines())
        report = json.loads(out)
        assert (code, report["Healthy"]) in {(0, True), (1, False)}
        return {each["Name"]: each["Result"] for each in report["Checks"] if each["Remedy"] and not each["IsWarning"]}


@pytest.fixture
def doctor(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> Doctor:
    return Doctor(cluster, capsys)


def presenting(leaf: Any, trusted: str, *, newest: ssl.TLSVersion = TLS13) -> ssl.SSLContext:
    """Return the context of a service that requires client certificates under the root ``trusted``."""
    context = server_context(leaf["CertPEM"], Secret(leaf["PrivateKeyPEM"]), ca_pems=[trusted], minimum=TLS12)
    context.maximum_version = newest
    return context


def reading(connection: socket.socket, _: threading.Event) -> None:
    """Wait for a request, as a service does."""
    read_request(connection)


@pytest.mark.parametrize("newest", [TLS12, TLS13])
def test_a_service_that_requires_client_certificates(
    newest: ssl.TLSVersion, doctor: Doctor, leaf: Any, root: str, tmp_path: Path
) -> None:
    (tmp_path / "web.crt").write_text(leaf["CertPEM"])
    (tmp_path / "web.key").write_text(leaf["PrivateKeyPEM"])
    ours = (f"-cert={tmp_path}/web.crt", f"-key={tmp_path}/web.key")

    with serving(reading, presenting(leaf, root, newest=newest)) as url:
        address = url.removeprefix("https://")
        assert doctor.problems(f"-tls={address}") == {}
        assert doctor.problems(f"-tls={address}", *ours) == {}
    stale = mesh.root("ec-256")
    with serving(reading, presenting(leaf, stale, newest=newest)) as url:
        address = url.removeprefix("https://")
        assert doctor.problems(f"-tls={address}", *ours) == {
            "peer": f"{address} rejects your certificate (TLSV1_ALERT_UNKNOWN_CA)"
        }
    assert doctor.problems(*ours) == {}


def test_a_service_is_checked_for_the_name_that_clients_use(cluster, root, capsys):
    leader = cluster.leader()
    leader.put("/v1/connect/ca/service/named", {"IPAddresses": ["127.0.0.1"]}).json()
    leaf = leader.get("/v1/agent/connect/ca/leaf/named").json()

    with serving(reading, presenting(leaf, root)) as url:
        command = ["connect", "ca", "doctor", f"-http-addr={leader.url}", f"-tls={url.removeprefix('https://')}"]
        assert (main(command, {}), "server name" in capsys.readouterr().out) == (0, False)
        assert main([*command, "-server-name=db.example.org"], {}) == 0
        assert "WARN  server name  clients that verify db.example.org" in capsys.readouterr().out


def test_the_address_of_a_service_is_not_taken_for_the_name_that_clients_use(cluster, root, capsys):
    leader = cluster.leader()
    leader.put("/v1/connect/ca/service/shop", {"DNSNames": ["shop.example.org"]}).json()
    leaf = leader.get("/v1/agent/connect/ca/leaf/shop").json()

    with serving(reading, presenting(leaf, root)) as url:
        command = ["doctor", f"-http-addr={leader.url}", f"-tls={url.removeprefix('https://')}"]
        assert (main(command, {}), "server name" in capsys.readouterr().out) == (0, False)
        assert main([*command, "-server-name=127.0.0.1"], {}) == 0
        out = capsys.readouterr().out
        assert "WARN  server name  clients that verify 127.0.0.1" in out
        assert "let clients verify the DNS name shop.example.org" in " ".join(out.split())


def test_a_leaf_without_names_lacks_the_name_that_clients_verify(cluster, root, capsys):
    leader = cluster.leader()
    leaf = leader.get("/v1/agent/connect/ca/leaf/nameless").json()

    with serving(reading, presenting(leaf, root)) as url:
        command = ["doctor", f"-http-addr={leader.url}", f"-tls={url.removeprefix('https://')}"]
        assert main([*command, "-server-name=db.example.org"], {}) == 0

    assert "WARN  server name  clients that verify db.example.org" in capsys.readouterr().out


def test_the_certificate_of_another_site_points_to_the_name_of_the_service(cluster, root, capsys):
    other = Host("site").identities.leaves["site"]

    with serving(reading, presenting({"CertPEM": other.chain_pem, "PrivateKeyPEM": other.key.reveal()}, root)) as url:
        command = ["doctor", f"-http-addr={cluster.leader().url}", f"-tls={url.removeprefix('https://')}"]
        assert (main(command, {}), "-server-name" in capsys.readouterr().out) == (1, True)
        assert (main([*command, "-server-name=a.test"], {}), "-server-name" in capsys.readouterr().out) == (1, False)


def test_a_rejection_for_a_fault_of_our_certificate_does_not_blame_the_service(doctor, leaf, root, tmp_path):
    with Cluster(tmp_path / "other", ["n1"], dev=True).start_ready() as other:
        foreign = other.nodes[0].get("/v1/agent/connect/ca/leaf/web").json()
    (file := tmp_path / "web.pem").write_text(foreign["CertPEM"] + foreign["PrivateKeyPEM"])

    with serving(reading, presenting(leaf, root)) as url:
        found = doctor.problems(f"-tls={url.removeprefix('https://')}", f"-cert={file}", f"-key={file}")
    assert list(found) == ["peer"]
    assert "the fault is in -cert: " in found["peer"]


@pytest.mark.parametrize("flag", ["-tls", "-cert", "-csr"])
def test_an_empty_flag_gets_a_warning(cluster, capsys, flag):
    assert main(["connect", "ca", "doctor", f"-http-addr={cluster.leader().url}", f"{flag}="], {}) == 0
    assert capsys.readouterr().err == f"Warning: {flag} is empty, so it is not checked\n"


@pytest.mark.parametrize("address", ["127.0.0.1:93979", "https://127.0.0.1:1"])
def test_an_address_that_is_not_host_and_port(cluster, capsys, address):
    assert main(["connect", "ca", "doctor", f"-http-addr={cluster.leader().url}", f"-tls={address}"], {}) != 0
    assert "use -tls=host:port" in capsys.readouterr().err


def test_an_accepted_handshake_says_nothing_about_requests(cluster, leaf, root, tmp_path, capsys):
    (file := tmp_path / "web.pem").write_text(leaf["CertPEM"] + leaf["PrivateKeyPEM"])
    with serving(reading, presenting(leaf, root)) as url:
        flags = f"-tls={url.removeprefix('https://')}", f"-cert={file}", f"-key={file}"
        assert main(["doctor", f"-http-addr={cluster.leader().url}", *flags], {}) == 0

    assert "accepts your certificate OK requests not checked" in " ".join(capsys.readouterr().out.split())


def test_a_service_that_asks_for_no_certificate_has_accepted_none(cluster, leaf, root, tmp_path, capsys):
    (file := tmp_path / "web.pem").write_text(leaf["CertPEM"] + leaf["PrivateKeyPEM"])
    context = presenting(leaf, root)
    context.verify_mode = ssl.CERT_NONE
    with serving(reading, context) as url:
        flags = f"-tls={url.removeprefix('https://')}", f"-cert={file}", f"-key={file}"
        main(["connect", "ca", "doctor", f"-http-addr={cluster.leader().url}", *flags], {})
    out = capsys.readouterr().out

    assert ("asks for no client certificate" in out, "accepts your" in out) == (True, False)


def test_a_port_without_tls(cluster: Cluster, doctor: Doctor) -> None:
    address = cluster.leader().url.removeprefix("http://")

    assert doctor.problems(f"-tls={address}") == {
        "connection": f"{address} answers without TLS, perhaps with plain HTTP"
    }


def test_the_command_that_it_prints_creates_a_good_csr(
    cluster: Cluster, doctor: Doctor, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "bad.csr").write_text("CSR")
    flags = [f"-http-addr={cluster.leader().url}", f"-csr={tmp_path}/bad.csr"]

    assert main(["connect", "ca", "doctor", *flags], {}) == 1
    command = capsys.readouterr().out.partition("openssl")[2].replace("SERVICE", "web")
    subprocess.run("openssl" + command, shell=True, cwd=tmp_path, check=True, capture_output=True)  # noqa: S602

    assert doctor.problems(f"-csr={tmp_path}/web.csr", f"-key={tmp_path}/web.key") == {}


def test_lost_servers(cluster: Cluster, doctor: Doctor) -> None:
    assert doctor.problems() == {}
    leader, lost = cluster.leader(), cluster.followers()[1]

    cluster.kill(lost)
    assert wait_for("the doctor to notice the lost server", doctor.problems) == {
        "servers": f"{lost.name} is down or cut off; the next failure stops the CA"
    }

    cluster.kill(leader)
    found = wait_for("the doctor to notice that nobody leads", lambda: "this server" in doctor.problems() or None)
    assert found


def test_a_leaf_under_a_distrusted_root_is_a_problem(tmp_path, capsys):
    with Cluster(tmp_path, ["n1"], dev=True).start_ready() as cluster:
        (node,) = cluster.nodes
        (tmp_path / "cross-signer").write_text(node.get("/v1/agent/connect/ca/leaf/api").json()["CertPEM"])
        node.put("/v1/connect/ca/rotate").json()
        (tmp_path / "old").write_text(node.get("/v1/agent/connect/ca/leaf/web").json()["CertPEM"])
        node.put("/v1/connect/ca/distrust").json()
        (tmp_path / "new").write_text(node.get("/v1/agent/connect/ca/leaf/db").json()["CertPEM"])
        command = ["connect", "ca", "doctor", f"-http-addr={node.url}"]

        codes = [main([*command, f"-cert={tmp_path / name}"], {}) for name in ("cross-signer", "old", "new")]
    assert codes == [1, 1, 0]
    assert "the withdrawal of the distrusted root" in capsys.readouterr().out


def test_a_name_outside_the_alphabet_of_spiffe_is_a_warning(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with Cluster(tmp_path, ["n1"], dev=True).start_ready() as cluster:
        (node,) = cluster.nodes
        for name in ("Web_1.a-b", "a:b", "a%20b"):
            (tmp_path / "leaf").write_text(node.get(f"/v1/agent/connect/ca/leaf/{name}").json()["CertPEM"])
        command = ["connect", "ca", "doctor", f"-http-addr={node.url}"]

        codes = [main(command, {}), main([*command, f"-cert={tmp_path}/leaf"], {})]

    warned = [
        line.rpartition(": ")[2]
        for line in capsys.readouterr().out.splitlines()
        if line.startswith("WARN") and line.split()[1] not in {"production", "revocation"}
    ]
    assert (codes, warned) == ([0, 0], ['"a b", "a:b"', '"a b"'])


LACKS = {
    "off": "ACLs are off, so every client may do everything",
    "allow": "the default policy of ACLs is allow, so a client without a token gets every identity",
    "https": "n1 does not serve HTTPS",
    "backups": "n1 writes no automatic backups",
    "servers": "the cluster has fewer than 3 servers, so one failure stops the CA",
}


@pytest.mark.parametrize("is_prepared", [False, True])
def test_a_cluster_that_is_not_fit_for_production_gets_warnings(tmp_path, capsys, is_prepared):
    settings = {"acl": {"enabled": True, "default_policy": "allow"}, "snapshot": {"dir": str(tmp_path / "backups")}}
    with Cluster(tmp_path, ["n1"], settings=settings if is_prepared else {}).start_ready() as cluster:
        (node,) = cluster.nodes
        code = main(["connect", "ca", "doctor", f"-http-addr={node.url}", "-format=json"], {})

    warnings = [each for each in json.loads(capsys.readouterr().out)["Checks"] if each["IsWarning"]]
    expected = ["allow", "https", "servers"] if is_prepared else ["off", "https", "backups", "servers"]
    assert (code, [each["Result"] for each in warnings]) == (0, [LACKS[each] for each in expected])
    assert len({each["Remedy"] for each in warnings}) == len(expected)
