"""Store the samples of a release: ``python -m tests.releases.make PROGRAM COMMIT``.

PROGRAM is the installed ``caserver`` of that release. It writes every file, and ``facts.json`` holds its answers. All keys and
tokens in the samples exist only for these tests. Never make the samples of a release again.
"""

import json
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from tests.releases.samples import address_of
from tests.testkit.builders.company import Company
from tests.testkit.processes.cluster import (
    ACL_SETTINGS,
    CONFIGURATION,
    MANAGEMENT,
    Cluster,
    dies_with_us,
    free_ports,
    keygen,
    wait_for,
)
from tests.testkit.programs import openbao
from tests.testkit.rigs.nodes import operator_root

CA = "/v1/connect/ca"
START, DAYS = datetime(2020, 1, 1, tzinfo=UTC), 36500  # of the roots that tests sign with


class Release(Cluster):
    """Servers of a release, and the folder for their samples."""

    def __init__(self, program, directory, out, names, *, https=False):
        self.program, self.out = program, out
        self.facts: dict[str, Any] = {"secret": keygen() if len(names) > 1 else None, "leaves": {}, "tokens": {}}
        self.flags = [f"-https-port={free_ports(1)[0]}"] if https else []
        settings = {"acl": ACL_SETTINGS} | ({"tls": {"auto": True}} if https else {})
        addresses = [address_of(name) for name in names] if https else ()
        super().__init__(directory, names, settings=settings, secret=self.facts["secret"], addresses=addresses)
        self.last = self.nodes[-1]
        out.mkdir(parents=True)
        if self.has("audit"):
            audit = {"audit": {"file": str(out / "audit.log")}}
            self.last.config_file.write_text(json.dumps(json.loads(self.last.config_file.read_text()) | audit))

    def command(self, node):
        return dies_with_us([self.program, "agent", f"-config-file={node.config_file}", *self.flags, *node.extra])

    def has(self, command):
        return subprocess.run([self.program, command, "-help"], capture_output=True, check=False).returncode == 0

    def run(self, *arguments):
        subprocess.run([self.program, *arguments], check=True)

    def ask(self, method, path, body=None):
        reply = self.last.request(method, path, body, token=MANAGEMENT)
        assert reply.status == 200, reply.text
        return reply

    def configure(self, provider, **config):
        self.ask("PUT", CONFIGURATION, {"Provider": provider, "Config": config})

    def serve(self, service):
        """Give a service a policy, a token and a leaf."""
        self.ask("PUT", "/v1/acl/policy", {"Name": service, "Rules": f'service "{service}" {{ policy = "write" }}'})
        token = {"Description": f"{service} in Zürich", "Policies": [{"Name": service}]}
        self.facts["tokens"][service] = self.ask("PUT", "/v1/acl/token", token).json()
        self.facts["leaves"][service] = self.ask("GET", f"/v1/agent/connect/ca/leaf/{service}").json()["SerialNumber"]

    def join_host(self):
        token, file = self.directory / "join-token", self.directory / "workload.hcl"
        token.write_text(self.ask("PUT", "/v1/acl/join-token", {"Services": ["web"]}).json()["JoinToken"])
        file.write_text(
            f'servers = ["{self.last.url}"]\n'
            f'join {{ token_file = "{token}" key_file = "{self.out}/host.key" }}\n'
            f'workload "web" {{ directory = "{self.out}/workload" }}'
        )
        self.run("workload", f"-config-file={file}", "-once")

    def join(self, name):
        """Join a host with a join string; its ``state_dir`` is the folder ``name``."""
        file = self.directory / f"{name}.join"
        flags = f"-http-addr={self.last.url}", f"-token={MANAGEMENT}", f"-description={name}", f"-out={file}"
        self.run("acl", "join-token", "create", "-service=web", *flags)
        self.run(*self._agent(name), f"-join-file={file}", "-once")
        return next(each["ID"] for each in self.ask("GET", "/v1/acl/hosts").json() if each["Description"] == name)

    def _agent(self, name):
        return "workload", f"-state-dir={self.out / name}", "-service=web", f"-out={self.directory / name}"

    @contextmanager
    def agent(self, name):
        """Run the agent of a joined host, and kill it at the end."""
        with subprocess.Popen(dies_with_us([self.program, *self._agent(name)])) as process:
            try:
                yield
            finally:
                process.kill()

    def await_file(self, file, condition):
        wait_for(f"a change of {file}", lambda: condition(json.loads((self.out / file).read_text())) or None)

    def active_root(self):
        return next(each for each in self.ask("GET", f"{CA}/roots").json()["Roots"] if each["Active"])

    def own_root(self, key):
        domain = self.ask("GET", f"{CA}/roots").json()["TrustDomain"]
        return operator_root(key, trust_domain=domain, start=START, days=DAYS)

    def csr(self):
        return self.ask("PUT", f"{CA}/csr").json()["CSR"]

    def record(self):
        """Make the last changes, then store a backup and the answers."""
        if self.has("workload"):
            self.join_host()
        deleted = self.ask("PUT", "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "web"}]}).json()
        self.ask("DELETE", f"/v1/acl/token/{deleted['AccessorID']}")
        (self.out / "backup.snap").write_bytes(self.ask("GET", "/v1/snapshot").body)
        self.facts |= {
            "at": int(time.time()),
            "deleted": deleted["SecretID"],
            "roots": self.ask("GET", f"{CA}/roots").json(),
            "configuration": self.ask("GET", CONFIGURATION).json(),
        }
        (self.out / "facts.json").write_text(json.dumps(self.facts, indent=1) + "\n")

    def store(self):
        """Kill the servers, and store their directories and exports."""
        for node in self.nodes:
            self.kill(node)
        for node in self.nodes:
            shutil.copytree(node.data_dir, self.out / node.name)
            export = ("operator", "recover", "export", f"-out={self.out / node.name}.export")
            try:
                self.run(*export, f"-config-file={node.config_file}")
            except subprocess.CalledProcessError:  # 8dec811 takes only the directory
                self.run(*export, f"-data-dir={node.data_dir}")


def builtin(release):
    """Three servers. n1 stops before the log has a snapshot, and the last leader holds an uncommitted entry."""
    release.serve("web")
    release.stop(release.nodes[0])
    release.leader()
    release.ask("PUT", "/v1/snapshot", release.ask("GET", "/v1/snapshot").body)  # a restore shortens the log
    release.configure("consul", PrivateKeyBits=384)
    release.serve("db")
    own = release.own_root("ec-256")
    release.configure("consul", **own)
    release.configure("consul", **own, LeafCertTTL="48h")
    release.serve("api")
    release.record()
    leader = release.leader()
    release.pause(*release.followers())
    with suppress(TimeoutError):
        leader.get("/v1/agent/connect/ca/leaf/unanswered", token=MANAGEMENT, timeout=0.3)
    release.store()


def vault(release):
    """A single server with its own secret. It moves to Vault and then to another root there, so a cleanup is pending."""
    with openbao.in_memory(release.directory) as server:
        release.serve("web")
        for service in ("db", "api"):
            paths = {"RootPKIPath": f"{service}-root", "IntermediatePKIPath": f"{service}-intermediate"}
            release.configure("vault", Address=server.address, Token=server.token, **paths)
            release.serve(service)
        release.record()
        release.store()


def removals(release):
    """Three servers with HTTPS, below an external root. Roots, a host, n1 and n2 were removed, and a CSR is pending.

    ``before.snap`` is older than all removals. ``host`` and ``handover`` are the ``state_dir`` of two joined hosts.
    They cannot log in before the time of the sample, so that of 466be13d was made with the clock set back to 2024.
    """
    first = release.active_root()
    release.facts["stolen"] = release.own_root("ec-384")
    release.configure("consul", **release.facts["stolen"])
    stolen = release.active_root()
    release.serve("web")
    hosts = release.facts["hosts"] = {name: release.join(name) for name in ("host", "handover", "deleted")}
    (release.out / "before.snap").write_bytes(release.ask("GET", "/v1/snapshot").body)

    company = Company.root(START, days=DAYS)
    release.ask("PUT", f"{CA}/install-chain", company.sign(release.csr(), days=DAYS) + company.pem)
    for action, root in (("withdraw", first), ("distrust", stolen), ("withdraw", stolen)):
        release.ask("PUT", f"{CA}/{action}?root={root['ID']}")
    release.ask("DELETE", f"/v1/acl/host/{hosts['deleted']}")
    shutil.rmtree(release.out / "deleted")
    discarded = release.csr()
    release.ask("PUT", f"{CA}/csr?discard")
    release.facts |= {"first": first, "discarded": discarded, "csr": release.csr()}

    replace_servers(release)
    lose_root(release)
    release.serve("api")
    release.record()
    release.store()


def replace_servers(release):
    """Replace n1 and n2, until ``host`` knows that and the withdrawals. Only the second newcomer has format 4."""
    with release.agent("host"):
        for removed, name in zip(release.nodes[:2], ("n4", "n5"), strict=True):
            added = release.newcomer(name, address=address_of(name))
            release.start(added)
            release.add(added)
            release.remove(removed)
            removed.exit_code()
        release.await_file("host/state", lambda state: len(state["trust"]["withdrawn"]) == 2 and state["leaves"])
        release.await_file("host/joined.json", lambda joined: removed.address not in str(joined["servers"]))
    shutil.copytree(removed.data_dir, release.out / removed.name)


def lose_root(release):
    """Restore a backup from before a rotation, and kill the agent of ``handover`` while its leaf needs the lost root."""
    backup = release.ask("GET", "/v1/snapshot").body
    forced = {"Provider": "consul", "Config": release.own_root("ec-256"), "ForceWithoutCrossSigning": True}
    release.ask("PUT", CONFIGURATION, forced)
    release.facts["lost"] = release.active_root()
    before = json.loads((release.out / "handover/state").read_text())["leaves"]
    with release.agent("handover"):
        release.await_file("handover/state", lambda state: state["leaves"] not in ({}, before))
        release.ask("PUT", "/v1/snapshot", backup)
        release.await_file("handover/state", lambda state: state["trust"]["handover"])


def main(program, commit):
    three = "n1", "n2", "n3"
    for story, names in ((builtin, three), (vault, ("n1",)), (removals, three)):
        out = Path(__file__).resolve().parent / commit / story.__name__
        with (
            tempfile.TemporaryDirectory() as scratch,
            Release(program, Path(scratch), out, names, https=story is removals) as release,
        ):
            story(release.start_ready())


if __name__ == "__main__":
    main(*sys.argv[1:])
