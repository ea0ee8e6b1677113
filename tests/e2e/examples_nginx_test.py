"""The examples for nginx inside an http block that also serves a web site."""

import http.client
import os
import shutil
import ssl
from contextlib import closing

import pytest

from caserver.host.workload.files import write_files
from caserver.host.workload.settings import Workload
from tests.testkit.doubles.identities import Host
from tests.testkit.processes.cluster import LOOPBACK
from tests.testkit.programs.examples import Machine, run_nginx
from tests.testkit.waiting import HANG_LIMIT

pytestmark = pytest.mark.story

NOT_VERIFIED = 400
NOT_ADMITTED = 403  # the chain is valid, but these leaves have no subject


def status_for(machine, service):
    context = ssl.create_default_context(cafile=machine.files("web") / "roots.pem")
    context.check_hostname = False
    context.load_cert_chain(machine.files(service) / "combined.pem")
    with closing(
        http.client.HTTPSConnection(LOOPBACK, machine.port(8443), context=context, timeout=HANG_LIMIT)
    ) as connection:
        connection.request("GET", "/whoami")
        return connection.getresponse().status


@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("nginx"), reason="needs nginx and root")
@pytest.mark.parametrize("example", ["server", "partner"])
def test_the_cas_of_the_http_block_verify_no_client(example):
    other = Host("other")
    other.add_root()
    other.renew()
    other.shorten()
    other.withdraw()

    with Machine([""]) as machine:
        for service, host in (("web", Host("web")), ("other", other)):
            workload = Workload(service, directory=machine.files(service))
            write_files(workload, workload.directory, host.identities.leaves[service], host.identities.bundle)
        text = machine.example(f"nginx/{example}.conf").read_text().replace("federated/eu.example.org", "roots")
        text = text.replace("listen 9443", f"listen {LOOPBACK}:{machine.port(8443)}")
        inherited = f"ssl_trusted_certificate {machine.files('other')}/roots.pem;\n"
        (machine.directory / "conf.d/mesh.conf").write_text(inherited + text)
        run_nginx(machine)

        assert status_for(machine, "web") == NOT_ADMITTED
        assert status_for(machine, "other") == NOT_VERIFIED
