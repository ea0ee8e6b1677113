"""The files for containers and Kubernetes fit the program, the manual, and each other."""

from __future__ import annotations

import base64
import io
import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import redirect_stdout
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple

import kubernetes_validate  # type: ignore[import-untyped]
import pytest
import yaml  # type: ignore[import-untyped]
from cryptography.x509 import DNSName, SubjectAlternativeName

from caserver.cli import main
from caserver.client import ClientSettings
from caserver.common.environment import release
from caserver.host.signer.settings import read_settings as read_signer_settings
from caserver.host.workload.settings import read_settings
from caserver.pki.certificates import load_certificate
from caserver.server.api.routes.table import ROUTES
from tests.testkit.manual import all_compared, compare, page, section, steps

ROOT = Path(__file__).resolve().parents[3]
DEPLOY = ROOT / "deploy"
KUBERNETES = DEPLOY / "kubernetes"
HADOLINT = Path(sys.executable).with_name("hadolint")
MANUAL = page("guides/containers.md") + page("guides/kustomize.md") + page("reference/container-changes.md")
UPGRADE = section("../../deploy/older-releases.md#containers-of-late-010")
MOVE = section("../../deploy/older-releases.md#kubernetes-files-of-020")
OLDEST = re.findall(r"Kubernetes (1\.\d+) or later", MANUAL)[0]
WITH_POD_CERTIFICATES = re.findall(r"tested only with Kubernetes (1\.\d+)", MANUAL)[0]
LATEST = kubernetes_validate.latest_version()
COMPOSE: Any = yaml.safe_load((DEPLOY / "compose.yaml").read_text())
MANIFESTS: dict[str, Any] = {
    f"{path.relative_to(KUBERNETES).with_suffix('')}-{document['kind']}-{document['metadata']['name']}": document
    for path in sorted(KUBERNETES.rglob("*.yaml"))
    if path.name != "kustomization.yaml"
    for document in yaml.safe_load_all(path.read_text())
}
IN_A_POD = {"KUBERNETES_SERVICE_HOST": "10.96.0.1"}
SERVERS = MANIFESTS["servers-StatefulSet-caserver"]["spec"]


class Container(NamedTuple):
    """A container of the image, and what is mounted there."""

    name: str
    words: list[str]  # of the command of caserver; none if it runs something else
    files: Mapping[str, Path]  # by their paths in the container
    directories: tuple[str, ...]
    environ: Mapping[str, str]  # variables from files

    def unpacked(self, root: Path) -> list[str]:
        """Write the files below ``root``, and return the words; paths in both lead there."""
        for path in self.directories:
            (root / path[1:]).mkdir(parents=True, exist_ok=True)
        for path, source in self.files.items():
            target = root / path[1:]
            target.parent.mkdir(parents=True, exist_ok=True)
            target.touch(0o600)
            target.write_text(source.read_text().replace('= "/', f'= "{root}/'))
        return [word.replace("=/", f"={root}/") for word in self.words]


def create_secrets_of_compose(directory):
    service = COMPOSE["services"]["secrets"]
    script = service["command"][0].replace("10001", str(os.getuid()))
    directory.mkdir(exist_ok=True)
    path = f"{Path(sys.executable).parent}:{os.defpath}"
    subprocess.run([*service["entrypoint"], script], cwd=directory, env={"PATH": path}, check=True)


@pytest.fixture(scope="module")
def secrets(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create the secrets for Kubernetes with the command of the manual, and those of Compose beside them."""
    directory = tmp_path_factory.mktemp("deploy")
    (step,) = (each for each in steps("guides/kustomize.md") if each.startswith("docker run "))
    with redirect_stdout(io.StringIO()) as printed:
        assert main(step[step.index(" init ") :].replace("/here", str(directory)).split(), {}) == 0
    compare(step, printed.getvalue().replace(str(directory), "/here"))
    all_compared("guides/kustomize.md")
    (directory / "compose").mkdir()
    create_secrets_of_compose(directory / "compose" / "secrets")
    return directory / "secrets"


def volumes(secrets: Path) -> dict[tuple[str, str], dict[str, Path]]:
    """Return the files of each Secret and ConfigMap that init, the manual, kustomize or a manifest creates."""
    found = {}
    for kind, name, key, path in re.findall(r"create (secret generic|configmap) (\S+) --from-file=(\S+)=(\S+)", MANUAL):
        # The signer's token comes from the servers; any token will do here.
        source = secrets / "management.token" if name == "caserver-signer" else secrets.parent / path
        found["ConfigMap" if kind == "configmap" else "Secret", name] = {key: source}
    for path in KUBERNETES.rglob("kustomization.yaml"):
        for each in yaml.safe_load(path.read_text()).get("configMapGenerator", ()):
            found["ConfigMap", each["name"]] = {name: path.with_name(name) for name in each["files"]}
    for each in [*MANIFESTS.values(), *yaml.safe_load_all((secrets / "kubernetes.yaml").read_text())]:
        kind, name = each["kind"], each["metadata"]["name"]
        for key, text in each.get("data", {}).items():
            found[kind, name] = {key: secrets.parent / f"{name}-{key}"}
            found[kind, name][key].write_bytes(base64.b64decode(text) if kind == "Secret" else text.encode())
    return found


def in_pods(secrets: Path) -> Iterator[Container]:
    known = volumes(secrets)
    for manifest in MANIFESTS.values():
        pod = manifest.get("spec", {}).get("template", {}).get("spec", {})
        sources = {each["name"]: each for each in pod.get("volumes", ())}
        for each in [*pod.get("initContainers", ()), *pod.get("containers", ())]:
            files: dict[str, Path] = {}
            directories = []
            for mount in each["volumeMounts"]:
                source, path = sources.get(mount["name"], {}), mount["mountPath"]
                given = source.get("secret") or source.get("configMap")
                if given is None or given.get("optional"):
                    directories.append(path)
                    continue
                content = (
                    known["Secret", given["secretName"]] if "secret" in source else known["ConfigMap", given["name"]]
                )
                names = [item["key"] for item in given.get("items", ())] or content
                files |= {f"{path}/{name}": content[name] for name in names}
            words = [] if "command" in each else each["args"]
            keys = {
                variable["name"]: variable.get("valueFrom", {}).get("secretKeyRef") for variable in each.get("env", ())
            }
            environ = {name: known["Secret", key["name"]][key["key"]].read_text() for name, key in keys.items() if key}
            yield Container(each["name"], words, files, tuple(directories), environ)


def in_compose(secrets: Path) -> Iterator[Container]:
    given = {name: DEPLOY / each["file"] for name, each in COMPOSE["configs"].items()}
    given |= {name: secrets.parent / "compose" / each["file"] for name, each in COMPOSE["secrets"].items()}
    for name, each in COMPOSE["services"].items():
        mounts = [*each.get("configs", ()), *each.get("secrets", ())]
        directories = tuple(volume.split(":")[1] for volume in each.get("volumes", ()))
        mounts = [{"source": one, "target": f"/run/secrets/{one}"} if isinstance(one, str) else one for one in mounts]
        files = {mount["target"]: given[mount["source"]] for mount in mounts}
        for source, target, *_ in (volume.split(":") for volume in each.get("volumes", ()) if volume.endswith(":ro")):
            files |= {f"{target}/{file.name}": file for file in (secrets.parent / "compose" / source).iterdir()}
        words, environ = each.get("command", []), {}
        if "entrypoint" in each:
            environ = {key: files[path].read_text() for key, path in re.findall(r'(\w+)="\$\$\(cat (\S+)\)"', words[0])}
            words = "".join(re.findall(r"exec caserver (.+)", words[0])).split()
        yield Container(name, words, files, directories, environ)


def test_the_image_has_no_known_mistake() -> None:
    done = subprocess.run([HADOLINT, DEPLOY / "Dockerfile"], capture_output=True, text=True, check=False)

    assert (done.returncode, done.stdout) == (0, "")


@pytest.mark.quick(cases=8)
@pytest.mark.parametrize(
    ("name", "version"),
    [
        (name, version)
        for name in MANIFESTS
        for version in (WITH_POD_CERTIFICATES if name.startswith("example/") else OLDEST, LATEST)
    ],
)
def test_kubernetes_knows_every_field(name: str, version: str) -> None:
    assert kubernetes_validate.validate(MANIFESTS[name], version, strict=True)


@pytest.mark.slow
def test_every_container_starts_with_its_configuration(
    secrets: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    checked = []
    for number, container in enumerate([*in_pods(secrets), *in_compose(secrets)]):
        verb, *words = container.unpacked(tmp_path / str(number)) or [""]
        if verb == "agent":
            assert main(["validate", "-node=caserver-0", *words], container.environ) == 0
            hashed = "" if container.name == "server" else "_SHA256"
            assert list(container.environ) == [f"CASERVER_ACL_TOKENS_INITIAL_MANAGEMENT{hashed}"]
        elif verb == "workload":
            read_settings([words[0].partition("=")[2]], client=ClientSettings())
        elif verb == "signer":
            read_signer_settings([words[0].partition("=")[2]], IN_A_POD)
        else:
            continue
        checked.append(container.name)
        text = "".join(path.read_text() for path in container.files.values() if path.suffix == ".hcl")
        for path in re.findall(r'= "(/[^"]+)"', text):
            assert path in container.files or path.startswith(container.directories), path

    assert checked[:5] == ["server", "workload", "workload", "signer", "workload"]
    assert checked[5:] == ["caserver-0", "caserver-1", "caserver-2", "workload"]
    assert capsys.readouterr().err == ""  # no warning


def test_servers_of_compose_get_only_the_hash_of_the_management_token(secrets: Path) -> None:
    token = (secrets.parent / "compose/secrets/management.token").read_text().strip()
    servers = [each for each in in_compose(secrets) if each.name.startswith("caserver-")]

    assert [value.strip() for each in servers for value in each.environ.values()] == [
        sha256(token.encode()).hexdigest()
    ] * 3
    assert not any(token in file.read_text() for each in servers for file in each.files.values())
    assert not any("/secrets" in each.directories for each in servers)


def test_rules_token_permissions_and_example_of_the_signer_fit_each_other() -> None:
    settings = read_signer_settings([str(KUBERNETES / "signer" / "signer.hcl")], IN_A_POD)
    pods = {
        name: MANIFESTS[f"example/{name}-Deployment-{name}"]["spec"]["template"]["spec"] for name in ("web", "shop")
    }
    rules = MANIFESTS["signer/rbac-ClusterRole-caserver-signer"]["rules"]
    sources = [one for pod in pods.values() for each in pod["volumes"] for one in each["projected"]["sources"]]

    assert settings.rules.accounts == {f"shop/{pod['serviceAccountName']}": name for name, pod in pods.items()}
    assert (
        re.findall(r" -service-identity=(\w+)", MANUAL) == [*pods] * 2
    )  # for the first token, and for its replacement
    assert [each["resourceNames"] for each in rules if each["resources"] == ["signers"]] == [[settings.signer_name]]
    assert {source["signerName"] for each in sources for source in each.values()} == {settings.signer_name}


def test_no_replaced_pod_of_an_agent_stays_behind_as_a_holder() -> None:
    (agent,) = MANIFESTS["workload/workload-DaemonSet-caserver-workload"]["spec"]["template"]["spec"]["containers"]
    sidecars = [each["data"]["workload.hcl"] for each in MANIFESTS.values() if each["kind"] == "ConfigMap"]

    assert "-holder=$(NODE_NAME)" in agent["args"]
    assert {"name": "NODE_NAME", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}} in agent["env"]
    assert ["\nephemeral = true\n" in each for each in sidecars] == [True, True]


def test_the_servers_know_each_other_by_names_that_stay() -> None:
    peers = dict(re.findall(r'peer "(\S+)" {\s+address = "(\S+)"', (KUBERNETES / "servers.hcl").read_text()))
    headless = SERVERS["serviceName"]
    names = [f"caserver-{number}" for number in range(SERVERS["replicas"])]

    assert peers == {name: f"{name}.{headless}" for name in names}
    assert MANIFESTS[f"servers-Service-{headless}"]["spec"]["clusterIP"] == "None"
    for name in names:
        assert COMPOSE["services"][name]["hostname"] == name
        assert peers[name] in COMPOSE["services"][name]["networks"]["default"]["aliases"]


def test_the_certificate_has_every_name_that_clients_use() -> None:
    files = [*DEPLOY.glob("compose.*"), *KUBERNETES.rglob("*.*")]
    used = {host for file in files for host in re.findall(r"(?:https://|=)([a-z.-]+):8501", file.read_text())}

    assert used == set(json.loads(re.findall(r"names = (.+)", (KUBERNETES / "servers.hcl").read_text())[0]))


def test_compose_keeps_the_secrets_that_exist(secrets, tmp_path):
    former = tmp_path / "secrets"
    subprocess.run([DEPLOY / "secrets.sh", former, "caserver"], check=True, capture_output=True)

    for directory in (former, secrets.parent / "compose" / "secrets"):
        before = {each: each.read_bytes() for each in directory.rglob("*") if each.is_file()}
        create_secrets_of_compose(directory)
        assert {each: each.read_bytes() for each in directory.rglob("*") if each.is_file()} == before


def test_services_and_probes_reach_a_port() -> None:
    pods = [each["spec"]["template"] for each in MANIFESTS.values() if "template" in each.get("spec", {})]
    open_ports = {
        (pod["metadata"]["labels"]["app"], port["containerPort"])
        for pod in pods
        for container in pod["spec"]["containers"]
        for port in container.get("ports", ())
    }
    services = [each["spec"] for each in MANIFESTS.values() if each["kind"] == "Service"]
    assert {(each["selector"]["app"], port["port"]) for each in services for port in each["ports"]} <= open_ports

    (server,) = SERVERS["template"]["spec"]["containers"]
    for kind in ("startupProbe", "livenessProbe", "readinessProbe"):
        assert server[kind]["httpGet"]["port"] in [port["name"] for port in server["ports"]]
        assert server[kind]["httpGet"]["path"] in [route.path for route in ROUTES]


def test_every_command_exists(secrets: Path, capsys: pytest.CaptureFixture[str]) -> None:
    text = (MANUAL + UPGRADE + MOVE + (DEPLOY / "compose.yaml").read_text()).replace("\\\n", "")
    found = re.findall(r"(?:\$ |-- |\|\| |`|  )caserver ([^|`<\n]+)|--rm admin ([^:\n]+)", text)
    commands = [shlex.split(each or other) for each, other in found]
    commands += [each.words for each in [*in_pods(secrets), *in_compose(secrets)] if each.words]

    assert len(commands) > 10
    assert [each for each in commands if main([*each, "-h"], {}) != 0] == []


def test_images_have_the_version_of_the_package() -> None:
    text = MANUAL + UPGRADE + "".join(file.read_text() for file in KUBERNETES.rglob("*.yaml"))

    assert set(re.findall(r"(?:caserver:|newTag: )(\d+\.\S+)", text)) == {release()}


@pytest.mark.parametrize("down", ["none", "caserver-0", "caserver-1", "caserver-2"])
def test_a_rollout_begins_only_while_every_server_is_ready(down: str) -> None:
    text = MANUAL[MANUAL.index("## Upgrade") :] + UPGRADE.partition("$ kubectl -n caserver rollout")[0] + "```"
    typed = re.sub(r"^\$ ", "", "".join(re.findall(r"```console\n(.+?)```", text, re.DOTALL)), flags=re.MULTILINE)
    kubectl = (
        f'kubectl() {{ echo "$*"; [[ "$*" != *" wait "*"pod/{down}"* ]]; }}\ndocker() {{ :; }}\ncaserver() {{ :; }}\n'
    )

    ran = subprocess.run(["bash", "-c", kubectl + typed], capture_output=True, text=True, check=False).stdout

    rollouts = re.compile(r"apply -k deploy/kubernetes(?!/)|set image")
    assert rollouts.findall(ran) == (rollouts.findall(text) if down == "none" else [])


def test_the_former_script_tells_addresses_from_names(tmp_path):
    hosts = ["10.0.0.1", "ca1", "fd00::1", "10.0.0.1.example", "1.cafe"]
    subprocess.run([DEPLOY / "secrets.sh", tmp_path, *hosts], check=True, capture_output=True)

    extensions = load_certificate((tmp_path / "https" / "tls.crt").read_text()).extensions
    names = extensions.get_extension_for_class(SubjectAlternativeName).value
    assert [str(each.value) for each in names] == hosts
    assert names.get_values_for_type(DNSName) == ["ca1", "10.0.0.1.example", "1.cafe"]


@pytest.mark.parametrize("step", ["ExecStartPre", "ExecReload"])  # after an upgrade of the unit, a reload comes first
def test_the_unit_copies_the_secret_to_where_the_server_can_read_it(tmp_path: Path, step: str) -> None:
    unit = (DEPLOY / "caserver.service").read_text()
    unit = re.sub(r"/(etc/caserver|run)/", f"{tmp_path}/", unit).replace("-o caserver", f"-o {os.getuid()}")
    (tmp_path / "cluster_secret").write_text("secret")

    for command in re.findall(rf"(?m)^{step}=\+(.*)$", unit):
        assert "-D" not in command.split(), "uutils gives a directory the mode of the file"
        subprocess.run(command.split(), check=True, umask=0o077)

    copy = Path(re.findall(r"SECRET_FILE=(.*)", unit)[0])
    modes = [each.stat().st_mode & 0o777 for each in (copy.parent, copy)]
    assert (copy.read_text(), modes) == ("secret", [0o755, 0o400])
