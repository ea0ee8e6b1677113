"""``install`` and the agent with a proxy, a CA file in DER, and the usual spellings of flags. A real server answers."""

import ssl
import subprocess
import sys
from pathlib import Path

import pytest

from caserver.client import Client, ClientSettings
from caserver.common.settings.document import read
from tests.testkit.cli import installing
from tests.testkit.cli.installing import FAR_NAME, WEB, WORKLOAD
from tests.testkit.doubles.forward_proxy import forward_proxy
from tests.testkit.processes.cluster import run_cli

pytestmark = pytest.mark.slow
admin, join_flag, system = installing.admin, installing.join_flag, installing.system
VARIABLES = "etc/systemd/system/caserver-workload.service.d/proxy.env"


def test_a_host_behind_a_proxy_joins_and_renews(system, join_flag, admin, monkeypatch, tmp_path):
    port, flag = int(admin["CONSUL_HTTP_ADDR"].rpartition(":")[2]), join_flag()
    way = f'servers = "https://{FAR_NAME}:{port}"\n'
    system.write(WORKLOAD, f'state_dir = "/var/lib/caserver-workload"\n{way}')
    (tmp_path / "agent.hcl").write_text(f'state_dir = "{system.root}/var/lib/caserver-workload"\n{way}')
    agent = ("workload", "-once", f"-config-file={tmp_path}/agent.hcl", "-service=web", f"-out={tmp_path}/web")

    with forward_proxy(port) as proxy:
        monkeypatch.setenv("HTTPS_PROXY", proxy.address)
        monkeypatch.setenv("NO_PROXY", "other.test")
        system.workload(flag, *WEB)
        variables = dict(line.replace('"', "").split("=") for line in system.text(VARIABLES).splitlines())
        monkeypatch.delenv("HTTPS_PROXY")
        done = run_cli(*agent, environ=variables)

    assert variables == {"HTTPS_PROXY": proxy.address, "NO_PROXY": "other.test"}
    assert f"EnvironmentFile=-/{VARIABLES}" in system.running
    assert (done.returncode, (tmp_path / "web/cert.pem").exists()) == (0, True), done.stderr


def test_a_host_that_needs_no_proxy_gets_none(tmp_path):
    program = (  # in a process of its own, which has never used a proxy
        "import pathlib; from caserver.cli.setup import install_proxy, machine; from caserver.common.net.proxy import Proxy\n"
        f"found = machine.Machine('caserver-workload', [], root=pathlib.Path({str(tmp_path)!r}))\n"
        "install_proxy.plan_proxy(found, Proxy('proxy:3128')); print(len(found.steps))"
    )

    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "0\n"


def test_the_file_gets_plain_values(system, join_flag, admin, monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    ca = Path(admin["CONSUL_CACERT"]).read_text()
    (tmp_path / "ca.der").write_bytes(ssl.PEM_cert_to_DER_cert(ca))
    trust_domain = Client(ClientSettings.from_environ(admin)).roots().json()["TrustDomain"]
    service = f"spiffe://{trust_domain}/ns/default/dc/dc1/svc/web"

    system.workload(join_flag(), "-ca-file=~/ca.der", f"-service={service}", "-socket=unix:///srv/web.sock")

    values = read(system.root / WORKLOAD).values
    assert values["workload"] == {service: {"socket": "/srv/web.sock"}}
    assert system.text(values["ca_file"][1:]) == ca
    assert "ReadWritePaths=-/srv" in system.text("etc/systemd/system/caserver-workload.service.d/socket-web.conf")
