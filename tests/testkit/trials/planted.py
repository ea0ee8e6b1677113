"""Everything that a thief plants with a management token, its removal by the review, and the proof that it is dead."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path

from caserver.pki.ca_list import fingerprint
from tests.testkit.builders import jwts
from tests.testkit.manual import page
from tests.testkit.processes.cluster import Cluster, Node, free_ports, give_back

PARTNERS = "/v1/connect/ca/partners"
DOMAIN = "eu.example"
_ANONYMOUS = "00000000-0000-0000-0000-000000000002"
_HEADING = re.compile(r"([\w ]+): \d+  \((caserver .+)\)")
_MARKED = re.compile(r"  (?:new|changed) +(\S+)")
_MANAGEMENT = [{"Name": "global-management"}]


@contextmanager
def with_https(directory: Path, trust_domain: str) -> Iterator[Node]:
    """Run a cluster of one server that can be a partner."""
    connect, ports = {"ca_config": {"trust_domain": trust_domain}}, free_ports(1)
    with Cluster(directory, ["n1"], connect=connect, settings={"tls": {"auto": True}}, grows=True) as cluster:
        cluster.nodes[0].extra = [f"-https-port={ports[0]}"]
        yield cluster.start_ready().nodes[0]
    give_back(ports)


def partner_command(runbook: str) -> str:
    """Return the command from a runbook's table of other cases that adds a partner again."""
    (command,) = re.findall(r"`(caserver partners add .+?)`", page(runbook))
    return command


class Planted:
    """The work of one thief. ``stack`` ends the real partner and its impostor."""

    def __init__(self, stack: ExitStack, directory: Path, leader: Callable[[], Node], token: str) -> None:
        """Add the real partner, with the management token that will be stolen."""
        self._leader, self._token = leader, token
        self._partner = stack.enter_context(with_https(directory / "partner", DOMAIN))
        self._impostor = stack.enter_context(with_https(directory / "impostor", DOMAIN))
        self.partner_file = directory / "eu.partner"
        self.partner_file.write_text(self._partner.get(PARTNERS).json()["String"])
        self._put(PARTNERS, {"String": self.partner_file.read_text(), "Services": ["web"]})
        self._put("/v1/acl/auth-method", {"Name": "honest", "Type": "jwt", "Config": jwts.config()})
        self.since = ""  # the time of the theft
        self._secrets, self._ids = list[str](), list[str]()

    def _put(self, path: str, body: object = None) -> dict:
        reply = self._leader().put(path, body, token=self._token)
        assert reply.status == 200, reply.text
        return reply.json()

    def plant(self) -> None:
        """Plant one of each kind, with descriptions that look harmless."""
        self.since = f"{datetime.now(UTC):%FT%TZ}"
        self._put(
            PARTNERS,
            {"String": self._impostor.get(PARTNERS).json()["String"], "Replace": True, "Services": ["web", "shop"]},
        )
        policy = self._put("/v1/acl/policy", {"Name": "read-only", "Rules": 'acl = "write"'})
        tokens = [
            self._put("/v1/acl/token", {"Description": "Initial Management Token", "Policies": _MANAGEMENT}),
            self._put("/v1/acl/token", {"Description": "token of a host", "Policies": [{"ID": policy["ID"]}]}),
            self._put("/v1/acl/token", {"Description": "backup", "ServiceIdentities": [{"ServiceName": "shop"}]}),
        ]
        self._put(f"/v1/acl/token/{_ANONYMOUS}", {"Policies": _MANAGEMENT})
        self._put("/v1/acl/auth-method", {"Name": "pods", "Type": "jwt", "Config": jwts.config()})
        rule = self._put("/v1/acl/binding-rule", {"AuthMethod": "pods", "BindType": "service", "BindName": "shop"})
        added = self._put("/v1/acl/binding-rule", {"AuthMethod": "honest", "BindType": "service", "BindName": "web"})
        self._secrets = [each["SecretID"] for each in (*tokens, self._login().json(), self._login("honest").json())]
        waiting = self._put("/v1/acl/join-token", {"Services": ["shop"], "Uses": 5})
        self._put("/v1/connect/ca/service/billing", {"DNSNames": ["bank.example"]})
        self._put("/v1/connect/ca/deny?service=billing")
        self._put("/v1/connect/ca/jwt-issuer", {"URL": "https://thief.example"})
        changed = {"Config": {"RotationPeriod": "9999h"}}
        assert self._leader().request("PATCH", "/v1/connect/ca/configuration", changed, token=self._token).status == 200
        self._ids = [tokens[2]["AccessorID"], "pods", rule["ID"], added["ID"], policy["ID"], waiting["ID"], "billing"]

    def _login(self, method: str = "pods"):
        body = {"AuthMethod": method, "BearerToken": jwts.sign(jwts.claims_at(time.time()))}
        return self._leader().request("POST", "/v1/acl/login", body)

    def undo(self, review: str, run: Callable[[str], str]) -> None:
        """Undo what the review has marked, with the commands of its headings."""
        command, marked, review = "", set[str](), re.sub(r"\n {14}", " ", review)
        for line in review.splitlines():
            if heading := _HEADING.fullmatch(line):
                command = heading[2]
            elif (row := _MARKED.match(line)) and row[1] in self._ids:  # the auth method takes its rule with it
                marked.add(row[1])
                run(f"{command} {row[1]}")
        assert marked == set(self._ids), review
        for shown in ("ACLs: on", r"JWT-SVIDs: .*https://thief\.example", 'CA: .*RotationPeriod="9999h"'):
            assert re.search(rf"(?m)^  changed +{shown}", review), review
        assert DOMAIN in _MARKED.findall(review), review  # new if it was added in the second of the theft
        run("caserver jwt-issuer enable -url=none")
        run("caserver config set RotationPeriod=2160h")

    def require_dead(self, run: Callable[[str], str]) -> None:
        """Nothing of the thief works or is listed, and the partner is the real one."""
        leader = self._leader()
        for secret in (self._token, *self._secrets):
            assert "ACL not found" in leader.get("/v1/acl/token/self", token=secret).text
        assert (leader.get("/v1/acl/tokens").status, self._login().status) == (403, 403)
        objects = json.loads(run("caserver review -format=json"))["Objects"]
        (own,) = (each for each in objects if each["Kind"] == "management-token")
        (partner,) = (each["Object"] for each in objects if each["Kind"] == "partner")
        assert "YOURS" in own["Facts"][0]
        assert not {each["ID"] for each in objects}.intersection(self._ids)
        assert not re.search("thief.example|9999h", json.dumps([each["Facts"] for each in objects]))
        roots = self._partner.get("/v1/connect/ca/roots").json()["Roots"]
        assert partner["Services"] == ["web"]
        assert partner["Roots"] == [fingerprint(each["RootCert"]) for each in roots]
