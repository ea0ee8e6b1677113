"""The servers, agents and commands of a release, on which ``make`` plays its stories."""

import json
import os
import shutil
import subprocess
from contextlib import contextmanager
from typing import Any

from tests.releases.samples import DAYS, START, address_of
from tests.testkit.processes.cluster import (
    ACL_SETTINGS,
    CONFIGURATION,
    MANAGEMENT,
    Cluster,
    dies_with_us,
    keygen,
    wait_for,
)
from tests.testkit.rigs.nodes import operator_root

CA = "/v1/connect/ca"


class Release(Cluster):
    """Servers of a release, and the folder for their samples."""

    def __init__(self, program, clock, directory, out, names, *, https=None, ca_config=None):
        """``https`` is the port of all servers."""
        self.program, self.clock, self.out = program, clock, out
        self.facts: dict[str, Any] = {"secret": keygen() if len(names) > 1 else None, "leaves": {}, "tokens": {}}
        self.flags = [f"-https-port={https}"] if https else []
        settings = {"acl": ACL_SETTINGS} | ({"tls": {"auto": True}} if https else {})
        addresses = [address_of(name) for name in names] if https else ()
        connect = {"ca_config": ca_config} if ca_config else None
        super().__init__(
            directory, names, connect=connect, settings=settings, secret=self.facts["secret"], addresses=addresses
        )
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

    def type(self, words, *arguments):
        """Run a command as the operator, and return its output."""
        variables = {**os.environ, "CONSUL_HTTP_ADDR": self.last.url, "CONSUL_HTTP_TOKEN": MANAGEMENT}
        return subprocess.check_output([self.program, *words.split(), *arguments], env=variables, text=True)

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

    def join(self, name, *options):
        """Join a host with a join string; its ``state_dir`` is the folder ``name``."""
        file = self.directory / f"{name}.join"
        flags = f"-http-addr={self.last.url}", f"-token={MANAGEMENT}", f"-description={name}", f"-out={file}"
        self.run("acl", "join-token", "create", "-service=web", *flags, *options)
        self.run(*self._agent(name), f"-join-file={file}", "-once")
        hosts = self.ask("GET", "/v1/acl/hosts").json()
        return next(each["ID"] for each in hosts if each["Description"] == name and not each.get("ExpirationTime"))

    def _agent(self, name):
        return "workload", f"-state-dir={self.out / name}", "-service=web", f"-out={self.directory / name}"

    @contextmanager
    def agent(self, name, *arguments):
        """Run the agent of a joined host, and kill it at the end. ``arguments`` replace the usual ones."""
        with subprocess.Popen(dies_with_us([self.program, *(arguments or self._agent(name))])) as process:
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

    def record(self, *, joins_host=True):
        """Make the last changes, then store a backup and the answers."""
        if joins_host and self.has("workload"):
            self.join_host()
        deleted = self.ask("PUT", "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "web"}]}).json()
        self.ask("DELETE", f"/v1/acl/token/{deleted['AccessorID']}")
        (self.out / "backup.snap").write_bytes(self.ask("GET", "/v1/snapshot").body)
        self.facts |= {
            "at": int(self.clock.now()),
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
