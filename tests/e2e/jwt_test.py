"""The login to OpenBao of guides/jwt.md, typed with three servers. The service gets its tokens from its agent, with py-spiffe."""

import jwt
import pytest
from spiffe import WorkloadApiClient

from tests.testkit.manual import prompted
from tests.testkit.processes.cluster import wait_for
from tests.testkit.processes.region import Region
from tests.testkit.processes.workload_agent import WorkloadAgent
from tests.testkit.programs import openbao

GUIDE = "guides/jwt.md"
AGENT = """
join_file = "{home}/host.join"
state_dir = "{home}/state"
workload "web" {{ socket = "{sockets}/web" }}
workload "db" {{ socket = "{sockets}/db" }}
"""


class Site:
    def __init__(self, region, bao, agent, sockets):
        self.region, self.bao, self.agent, self._sockets = region, bao, agent, sockets

    def commands(self, section):
        (block,) = prompted(f"{GUIDE}#{section}")
        node = self.region.nodes[0]
        return [command.replace("ca.example.org:8501", f"{node.address}:{node.http_port}") for _, command in block]

    def token(self, service="web", audience="openbao"):
        with WorkloadApiClient(f"unix://{self._sockets}/{service}") as client:
            return client.fetch_jwt_svid({audience}).token

    def uncached_token(self):
        self.agent.stop()
        self.agent.start()
        return self.token()

    def login(self, token):
        """Return the policies of the login, or the reason for its refusal."""
        _, answer = self.bao.call("POST", "auth/jwt/login", {"role": "web", "jwt": token}, token="")
        return answer["errors"][0] if "errors" in answer else answer["auth"]["policies"]


@pytest.fixture
def site(tmp_path, tmp_path_factory):
    sockets = tmp_path_factory.mktemp("jwt")  # a short path
    with Region(tmp_path / "ca") as region:
        region.init({f"ca{number}": f"127.0.0.{number}" for number in (1, 2, 3)})
        with openbao.in_memory(tmp_path) as bao:
            (region.programs / "bao").symlink_to(openbao.binary())
            region.shell.export(BAO_ADDR=bao.address, BAO_TOKEN=bao.token, VAULT_ADDR=bao.address)
            region.wait_ready()
            region.type("caserver acl join-token create -service=web -service=db -out=host.join")
            file = tmp_path / "agent.hcl"
            file.write_text(AGENT.format(home=region.shell.home, sockets=sockets))
            with WorkloadAgent(sockets, f"-config-file={file}") as agent:
                yield Site(region, bao, agent, sockets)


def key_of(token):
    return jwt.get_unverified_header(token)["kid"]


def test_a_service_logs_in_to_openbao_through_a_rotation_a_theft_and_another_algorithm(site):
    accepted, shell = ["default", "web"], site.region.type
    issuer, enable, configure, role, login = site.commands("log-in-to-openbao-or-vault")
    shell(issuer, enable, configure, role)
    assert '["default" "web"]' in shell(login)

    first = site.token()
    assert site.login(first) == accepted
    assert "audience" in site.login(site.token(audience="billing"))
    assert "subject" in site.login(site.token("db"))

    shell("caserver connect ca jwt-issuer rotate")
    second = site.uncached_token()
    assert key_of(second) != key_of(first)
    assert site.login(first) == site.login(second) == accepted

    shell("caserver connect ca distrust")
    third = wait_for("the agent to drop its token", lambda: None if (token := site.token()) == second else token)
    site.region.wait_applied()
    shell(configure)
    assert all("signature" in site.login(each) for each in (first, second))
    assert site.login(third) == accepted

    shell("caserver connect ca jwt-issuer enable -algorithm=RS256", "caserver connect ca jwt-issuer rotate -force")
    fourth = site.uncached_token()
    assert jwt.get_unverified_header(fourth)["alg"] == "RS256"
    site.region.wait_applied()
    assert site.login(third) == site.login(fourth) == accepted
