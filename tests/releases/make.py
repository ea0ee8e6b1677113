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
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from tests.testkit import openbao
from tests.testkit.cluster import ACL_SETTINGS, CONFIGURATION, MANAGEMENT, Cluster, dies_with_us, keygen
from tests.testkit.nodes import operator_root


class Release(Cluster):
    """Servers of a release, and the folder for their samples."""

    def __init__(self, program, directory, out, names):
        self.program, self.out = program, out
        self.facts: dict[str, Any] = {"secret": keygen() if len(names) > 1 else None, "leaves": {}, "tokens": {}}
        super().__init__(directory, names, settings={"acl": ACL_SETTINGS}, secret=self.facts["secret"])
        self.last = self.nodes[-1]
        out.mkdir(parents=True)
        if self.has("audit"):
            audit = {"audit": {"file": str(out / "audit.log")}}
            self.last.config_file.write_text(json.dumps(json.loads(self.last.config_file.read_text()) | audit))

    def command(self, node):
        return dies_with_us([self.program, "agent", f"-config-file={node.config_file}"])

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
            "roots": self.ask("GET", "/v1/connect/ca/roots").json(),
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
    domain = release.ask("GET", "/v1/connect/ca/roots").json()["TrustDomain"]
    own = operator_root("ec-256", trust_domain=domain, start=datetime(2020, 1, 1, tzinfo=UTC), days=36500)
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


def main(program, commit):
    for story, names in ((builtin, ("n1", "n2", "n3")), (vault, ("n1",))):
        out = Path(__file__).resolve().parent / commit / story.__name__
        with tempfile.TemporaryDirectory() as scratch, Release(program, Path(scratch), out, names) as release:
            story(release.start_ready())


if __name__ == "__main__":
    main(*sys.argv[1:])
