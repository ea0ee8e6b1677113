"""``doctor -tls`` with a real nginx, which refuses a client only after the handshake."""

import json
import shutil
import subprocess
from contextlib import ExitStack

import pytest

from tests.testkit.builders.web_certs import WebCA
from tests.testkit.processes.cluster import LOOPBACK, Cluster, free_ports, run_cli, wait_for

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not shutil.which("nginx"), reason="nginx is not installed")]

_BY_ITSELF = "ssl_verify_client optional_no_ca; if ($ssl_client_verify != SUCCESS) { return 403; }"
_WITH_PAGE = "ssl_verify_client on; ssl_client_certificate roots.pem; location @page { return 200; }"
SITES = {
    "correct": "ssl_verify_client on; ssl_client_certificate roots.pem;",
    "optional": "ssl_verify_client optional; ssl_client_certificate roots.pem;",
    "any CA": "ssl_verify_client optional_no_ca;",
    "other CA": "ssl_verify_client on; ssl_client_certificate other.pem;",
    "former root": f"{_BY_ITSELF} ssl_trusted_certificate former.pem;",
    "shared port": "ssl_verify_client on; ssl_client_certificate roots.pem;",
    "bad request": "ssl_verify_client on; ssl_client_certificate roots.pem; return 400;",
    "page for 495": f"{_WITH_PAGE} error_page 495 = @page;",
    "page for 496": f"{_WITH_PAGE} error_page 496 = @page;",
    "page with 403": f"{_WITH_PAGE} error_page 495 496 =403 @page;",
}


@pytest.fixture(scope="module")
def doctor(tmp_path_factory):
    home = tmp_path_factory.mktemp("nginx")

    def save_leaf(name):
        leaf = node.get(f"/v1/agent/connect/ca/leaf/{name}").json()
        (home / name).write_text(leaf["CertPEM"] + leaf["PrivateKeyPEM"])

    def save_roots(name):
        answer = node.get("/v1/connect/ca/roots").json()
        (home / name).write_text("".join(root["RootCert"] for root in answer["Roots"]))
        return answer["ActiveRootID"]

    def look(site, leaf):
        flags = f"-tls={LOOPBACK}:{ports[site]}", f"-cert={home / leaf}", f"-key={home / leaf}"
        printed = run_cli("doctor", f"-http-addr={node.url}", "-format=json", *flags)
        return [each for each in json.loads(printed.stdout)["Checks"] if each["Name"].startswith(("peer", "processes"))]

    def run_nginx(leaf, names):
        tls = f"ssl reuseport; ssl_certificate {leaf}; ssl_certificate_key {leaf}; ssl_verify_depth 10;"
        sites = (f"server {{ listen {LOOPBACK}:{ports[name]} {tls} {SITES[name]} return 200; }}" for name in names)
        paths = (f"{each}_temp_path {home}/temp;" for each in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        start = f"daemon off; master_process off; pid {home}/{leaf}.pid; events {{}}"
        (home / f"{leaf}.conf").write_text(f"{start} http {{ access_log off; {' '.join([*paths, *sites])} }}")
        nginx = stack.enter_context(subprocess.Popen(["nginx", "-e", "stderr", "-c", home / f"{leaf}.conf"]))
        stack.callback(nginx.terminate)
        wait_for("nginx", lambda: (home / f"{leaf}.pid").exists() or None)  # it writes that file after it listens

    with ExitStack() as stack:
        (node,) = stack.enter_context(Cluster(home, ["n1"], dev=True)).start_ready()
        save_leaf("stolen")
        first = save_roots("first.pem")
        node.put("/v1/connect/ca/distrust").json()
        node.put(f"/v1/connect/ca/withdraw?root={first}").json()
        save_roots("former.pem")
        node.put("/v1/connect/ca/rotate").json()
        save_roots("roots.pem")
        for name in ("web", "shop"):
            save_leaf(name)
        WebCA(home).issue("other", hosts=("localhost",))  # it writes other.pem
        ports = dict(zip(SITES, free_ports(len(SITES)), strict=True))
        run_nginx("stolen", ["shared port"])
        run_nginx("web", SITES)
        yield look


@pytest.mark.parametrize("site", ["correct", "page with 403"])
def test_a_correct_nginx_gets_no_warning(doctor, site):
    assert [each["Severity"] for each in doctor(site, "shop")] == ["ok", "ok"]


@pytest.mark.parametrize(
    ("site", "leaf", "severity", "words"),
    [
        ("correct", "stolen", "failure", "the fault is in -cert"),
        ("optional", "shop", "warning", "clients without a certificate also get 200"),
        ("any CA", "shop", "warning", "a certificate of an unknown CA with HTTP status 200"),
        ("other CA", "shop", "failure", "rejects your certificate"),
        ("former root", "shop", "failure", "has not loaded the active"),
        ("shared port", "shop", "failure", "several processes answer there"),
        ("bad request", "shop", "warning", "status 400, and an invalid one with 400"),
    ],
)
def test_a_fault_is_named(doctor, site, leaf, severity, words):
    assert [each["Severity"] for each in doctor(site, leaf) if words in each["Result"]] == [severity]


@pytest.mark.parametrize("status", [495, 496])
def test_an_error_page_for_refused_clients_is_not_taken_for_their_admission(doctor, status):
    (peer,) = [each for each in doctor(f"page for {status}", "shop") if each["Name"] == "peer"]

    assert (peer["Severity"], "admits" in peer["Result"]) == ("warning", False)
    assert f"error_page {status}" in peer["Remedy"]
