"""With every sentence of the servers replaced by nonsense, commands send the same requests and exit alike.

Each command runs against a real server, and then against a replay of those answers without their sentences. If there was an
error, a second replay keeps the sentences, and drops the headers with the codes.
"""

import json
import re
from collections import Counter
from contextlib import chdir
from datetime import UTC, datetime
from pathlib import Path

import pytest

from caserver.cli import main
from caserver.commands import ROWS
from caserver.errors import CommitUnknown, NoLeader, NotInitialized
from caserver.server.api.serving.responses import error_reply
from tests.testkit.builders.company import Company
from tests.testkit.doubles.replaying import Answer, replaying_proxy
from tests.testkit.processes.cluster import ACL_SETTINGS, MANAGEMENT, Cluster, free_ports, wait_for
from tests.testkit.processes.workload_agent import WorkloadAgent

pytestmark = pytest.mark.slow

NONSENSE = "wug blick dax"
DATA = re.compile(r".*(Name|Holder|Rules|Description|PEM|Certs?|Certificates|CSR)")  # members with spaces, but no prose
ACCESSOR = "11111111-2222-4333-8444-555555555555"
SECRET = "66666666-7777-4888-9999-000000000000"
DAILY = ("status", "hosts", "tokens", "rotate", "revoke -host=web-1")


def without_sentences(answer):
    if answer.headers.get("Content-Type") == "application/json":
        return answer._replace(body=json.dumps(garbled(json.loads(answer.body))).encode())
    return answer._replace(body=NONSENSE.encode()) if answer.status >= 400 else answer


def garbled(value, member=""):
    if isinstance(value, dict):
        return {name: garbled(item, name) for name, item in value.items()}
    if isinstance(value, list):
        return [garbled(item, member) for item in value]
    is_sentence = isinstance(value, str) and " " in value and not DATA.fullmatch(member)
    return NONSENSE if is_sentence else value


def without_codes(answer):
    headers = {name: value for name, value in answer.headers.items() if not name.startswith("X-Caserver-Error")}
    return answer._replace(headers=headers)


class Operator:
    """Types commands in one spelling, and compares each with its replays."""

    def __init__(self, node, proxy, spelling):
        self.node = node
        self.proxy = proxy
        self.spelling = spelling
        self.environ = {}

    def read(self, path):
        return self.node.get(path, token=MANAGEMENT).json()

    def prepare(self, command):
        assert main(command.split(), {"CONSUL_HTTP_ADDR": self.node.url, "CONSUL_HTTP_TOKEN": MANAGEMENT}) == 0

    def type(self, *commands):
        """Return the exit code of the last command."""
        for command in commands:
            row = max((row for row in ROWS if f"{command} ".startswith(f"{row.name} ")), key=lambda row: len(row.name))
            typed = (getattr(row, self.spelling) or row.name) + command.removeprefix(row.name)
            self.proxy.record()
            real = self._run(typed)
            assert self.proxy.recorded, f"{typed} has sent no request"
            self.proxy.replay(without_sentences)
            assert self._run(typed) == real, f"{typed} reads a sentence"
            if any(answer.status >= 400 for _, answer in self.proxy.recorded):
                self.proxy.replay(without_codes)
                assert self._run(typed) == real, f"{typed} needs a header"
        return real["exit code"]

    def _run(self, typed):
        return {
            "exit code": main(typed.split(), self.environ),
            "writes": [request for request in self.proxy.requests if request.method != "GET"],
            "reads": Counter(
                request for request in self.proxy.requests if request.method == "GET"
            ),  # some are parallel
        }


@pytest.fixture(params=["name", "released"])
def operator(request, tmp_path):
    settings = {"acl": ACL_SETTINGS, "tls": {"auto": True}}
    with chdir(tmp_path), Cluster(tmp_path, ["n1"], settings=settings, grows=True) as cluster:
        (node,) = cluster
        node.extra = [f"-https-port={free_ports(1)[0]}"]
        cluster.start_ready()
        wait_for("the token", lambda: node.get("/v1/acl/tokens", token=MANAGEMENT).status == 200 or None)
        with replaying_proxy(node.url.removeprefix("http://")) as proxy:
            yield Operator(node, proxy, request.param)


def agent(operator, host, service, *flags):
    folder = Path(host).absolute()
    folder.mkdir()
    operator.prepare(f"invite -host-name={host} -service={service} -out={host}/join")
    paths = f"-join-file={folder}/join", f"-state-dir={folder}/state", f"-out={folder}/files"
    return WorkloadAgent(folder, *paths, f"-service={service}", *flags)


def refusals_and_tokens(operator):
    assert operator.type(f"tokens create -accessor={ACCESSOR} -secret={SECRET} -service-identity=web") == 0
    operator.type("tokens", f"tokens update -id={ACCESSOR[:8]} -description=Shop", "policies", "review")
    operator.type("revoke -host=nobody", "revoke -continue", "rotate undo", "hosts delete -name=nobody")
    operator.type("config set LeafCertTTL=1s", "cluster remove -id=n9", "acl bootstrap", "policies delete -name=none")
    operator.environ["CONSUL_HTTP_TOKEN"] = "unknown"
    operator.type(*DAILY)  # the doctor waits for this token on a new server, so a clock decides how often it asks
    for token in ("", SECRET, MANAGEMENT):
        operator.environ["CONSUL_HTTP_TOKEN"] = token
        operator.type("doctor", *DAILY)
    operator.type(f"tokens delete -id={ACCESSOR}", f"tokens delete -id={ACCESSOR}", f"tokens read -id={ACCESSOR}")
    operator.environ["CONSUL_HTTP_ADDR"] += "/wrong-path"
    operator.type("doctor", *DAILY)


def revocations(operator):
    """Revoke a host whose reloads fail. The other host has no reload command, which would add 5 s to each step."""
    with agent(operator, "web-1", "web"):
        with agent(operator, "db-1", "db", "-exec=false"):
            wait_for("the failed reload", lambda: operator.read("/v1/connect/ca/holders")["Failing"] or None)
            operator.type("hosts", "hosts read db-1", "services", "status", "doctor")
            operator.type("revoke -host=db-1 -dry-run", "revoke -service=web -dry-run", "revoke -all -dry-run")
        (stolen,) = (host["ID"] for host in operator.read("/v1/acl/hosts") if host["Name"] == "db-1")
        assert operator.type("revoke -host=db-1 -settle=0s") == 0
        operator.type(f"revoke -host={stolen[:8]}", "revoke -host=db-1", "revoke -continue", "status", "doctor")
        operator.type("revoke -service=web -force -settle=0s")
    operator.type("hosts delete -name=web-1")


def rotations(operator):
    first = operator.read("/v1/connect/ca/roots")["ActiveRootID"]
    operator.type("forecast", "cluster", "secret", "upgrade", "reload", "rotate -dry-run", "rotate", "rotate undo")
    assert operator.type("status", "doctor", "rotate -wait") == 0
    operator.type(f"roots withdraw -dry-run {first}", "roots distrust", "status", "doctor")
    operator.type(f"roots withdraw -now {first}", "rotate -force-without-cross-signing", "status", "doctor")
    Path("partner.pem").write_text(Company.root(datetime.now(UTC)).pem)
    operator.type("partners add -service=web -profile=file -trust-domain=eu.example -bundle=partner.pem", "partners")
    operator.type("rotate -dry-run", "revoke -all -dry-run", "status", "doctor")


def failover(operator):
    failing = f"{operator.proxy.url}/n2"
    operator.environ |= {"CONSUL_HTTP_ADDR": failing, "CASERVER_HTTP_SERVERS": f"{failing},{operator.proxy.url}"}
    for error, exit_code in ((NoLeader(), 0), (NotInitialized("no root"), 0), (CommitUnknown("n1 did not answer"), 1)):
        reply = error_reply(error)
        operator.proxy.failing["n2"] = Answer(reply.status, dict(reply.headers), reply.body.plain)

        assert operator.type("status", "doctor", "hosts", "rotate") == 0
        assert operator.type("tokens create -service-identity=web") == exit_code  # it could make a second token


def test_commands_do_not_read_the_sentences_of_servers(operator):
    for scene in (revocations, refusals_and_tokens, failover, rotations):
        operator.environ = {"CONSUL_HTTP_ADDR": operator.proxy.url, "CONSUL_HTTP_TOKEN": MANAGEMENT}
        scene(operator)
