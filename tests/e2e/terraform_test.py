"""OpenTofu with Terraform's provider for Consul creates, changes and destroys objects of a real server."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.testkit.builders import jwts
from tests.testkit.manual import section
from tests.testkit.processes.cluster import ACL_SETTINGS, CONFIGURATION, MANAGEMENT, ROOT, Cluster, Node, dies_with_us
from tests.testkit.waiting import HANG_LIMIT

TOFU = shutil.which("tofu")
MIRROR = Path(TOFU or "").resolve().parent.parent / "plugins"  # where conda-forge installs providers
PROVIDER, VERSION = "registry.terraform.io/hashicorp/consul", "2.23.0"
SERVICES = ("web", "db")
HAS_CHANGES = 2  # exit code of a plan

pytestmark = [
    pytest.mark.story,
    pytest.mark.skipif(
        not (TOFU and (MIRROR / PROVIDER / VERSION).is_dir()),
        reason=f"needs opentofu and terraform-provider-consul {VERSION} of conda-forge",
    ),
]

CA = """
variable "settings" {}

resource "consul_certificate_authority" "ca" {
  connect_provider = "consul"
  config_json      = jsonencode(var.settings)
  # lifecycle
}
"""
ACCESS = """
variable "service" {}
variable "method" {}
variable "accessor" {}

resource "consul_acl_policy" "app" {
  name  = "app"
  rules = "service \\"${var.service}\\" { policy = \\"write\\" }"
}

resource "consul_acl_token" "app" {
  description = "for ${var.service}"
  policies    = [consul_acl_policy.app.name]
}

data "consul_acl_token_secret_id" "app" {
  accessor_id = consul_acl_token.app.id
}

output "secret" {
  value = nonsensitive(data.consul_acl_token_secret_id.app.secret_id)
}

resource "consul_acl_token_policy_attachment" "own" {
  token_id = var.accessor
  policy   = consul_acl_policy.app.name
}

resource "consul_acl_auth_method" "apps" {
  name          = "apps"
  type          = "jwt"
  max_token_ttl = "1h"
  config_json   = jsonencode(var.method)
}

resource "consul_acl_binding_rule" "app" {
  auth_method = consul_acl_auth_method.apps.name
  bind_type   = "service"
  bind_name   = var.service
}
"""


class Tofu:
    """A working directory of OpenTofu. It takes the provider only from the mirror, so it needs no network."""

    def __init__(self, directory: Path, node: Node) -> None:
        self.directory = directory
        self._environ = {"HOME": str(directory), "CONSUL_HTTP_ADDR": node.url, "CONSUL_HTTP_TOKEN": MANAGEMENT}
        directory.mkdir()
        mirror = f'provider_installation {{\n  filesystem_mirror {{ path = "{MIRROR}" }}\n}}\n'
        (directory / ".tofurc").write_text(mirror)
        required = {"required_providers": {"consul": {"source": PROVIDER, "version": VERSION}}}
        (directory / "provider.tf.json").write_text(json.dumps({"terraform": required}))
        self.run("init")

    def run(self, *words: str, code: int = 0) -> None:
        assert TOFU is not None
        command = dies_with_us([TOFU, *words, "-no-color", "-input=false"])
        done = subprocess.run(
            command,
            cwd=self.directory,
            env=self._environ,
            capture_output=True,
            text=True,
            timeout=HANG_LIMIT,
            check=False,
        )
        assert done.returncode == code, done.stdout + done.stderr

    def declare(self, text: str, **variables: object) -> None:
        (self.directory / "main.tf").write_text(text)
        (self.directory / "terraform.tfvars.json").write_text(json.dumps(variables))

    def output(self, name: str) -> object:
        return json.loads((self.directory / "terraform.tfstate").read_text())["outputs"][name]["value"]

    def apply(self, *flags: str) -> None:
        """Apply the declarations, and require that the next plan is empty."""
        self.run("apply", "-auto-approve", *flags)
        self.run("plan", "-detailed-exitcode", *(each for each in flags if each == "-destroy"))


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    with Cluster(tmp_path / "cluster", ("n1",), settings={"acl": ACL_SETTINGS}).start_ready() as cluster:
        yield cluster.nodes[0]


def read(node: Node, path: str):
    return node.get(path, token=MANAGEMENT).json()


def active_root(node: Node) -> str:
    return read(node, "/v1/connect/ca/roots")["ActiveRootID"]


def access_objects(node: Node) -> dict[str, list[str]]:
    ids = {"policies": "ID", "tokens": "AccessorID", "auth-methods": "Name", "binding-rules": "ID"}
    return {kind: [each[member] for each in read(node, f"/v1/acl/{kind}")] for kind, member in ids.items()}


def services_of(node: Node, token: str) -> list[str]:
    """Return the services whose leaves a token gets."""
    return [name for name in SERVICES if node.get(f"/v1/agent/connect/ca/leaf/{name}", token=token).status == 200]


def services_of_login(node: Node, audience: str) -> list[str]:
    jwt = jwts.sign(jwts.claims_at(time.time(), aud=audience))
    reply = node.request("POST", "/v1/acl/login", {"AuthMethod": "apps", "BearerToken": jwt})
    return [] if reply.status == 403 else services_of(node, reply.json()["SecretID"])


def test_tofu_creates_changes_and_destroys_and_each_second_plan_is_empty(tmp_path: Path, node: Node) -> None:
    own = node.put("/v1/acl/token", {"Description": "created outside"}, token=MANAGEMENT).json()
    tofu, root, before = Tofu(tmp_path / "tofu", node), active_root(node), access_objects(node)

    for service, lifetime in zip(SERVICES, ("24h", "48h"), strict=True):
        variables = {"service": service, "method": jwts.config(BoundAudiences=[service]), "accessor": own["AccessorID"]}
        tofu.declare(CA + ACCESS, settings={"LeafCertTTL": lifetime}, **variables)
        tofu.apply()

        (token,) = (each for each in read(node, "/v1/acl/tokens") if each["Description"].startswith("for "))
        assert (token["Description"], [each["Name"] for each in token["Policies"]]) == (f"for {service}", ["app"])
        assert tofu.output("secret") == "<hidden>"  # the manual warns of it
        assert read(node, CONFIGURATION)["Config"]["LeafCertTTL"] == lifetime
        assert services_of(node, own["SecretID"]) == [service]
        assert {each: services_of_login(node, each) for each in SERVICES} == {"web": [], "db": [], service: [service]}

    tofu.apply("-destroy")

    assert access_objects(node) == before
    assert services_of(node, own["SecretID"]) == []
    # The provider only forgets the CA.
    assert (read(node, CONFIGURATION)["Config"]["LeafCertTTL"], active_root(node)) == ("48h", root)


def test_settings_with_a_secret_need_the_block_of_the_manual(tmp_path: Path, node: Node) -> None:
    tofu, key = Tofu(tmp_path / "tofu", node), (ROOT / "tests/testkit/keys/ec-256.pem").read_text()
    (block,) = re.findall(r"(?s)```terraform\n(.+?)```", section("reference/consul-compatibility.md#terraform"))
    tofu.declare(CA, settings={"PrivateKey": key, "LeafCertTTL": "24h"})
    tofu.run("apply", "-auto-approve")
    tofu.run("plan", "-detailed-exitcode", code=HAS_CHANGES)
    root = active_root(node)

    tofu.declare(CA.replace("# lifecycle", block), settings={"PrivateKey": key, "LeafCertTTL": "48h"})
    tofu.run("plan", "-detailed-exitcode")
    tofu.apply("-replace=consul_certificate_authority.ca")

    assert (read(node, CONFIGURATION)["Config"]["LeafCertTTL"], active_root(node)) == ("48h", root)
