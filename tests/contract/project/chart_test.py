"""The Helm chart agrees with the Kustomize directories, the program and the manual, and refuses harmful values."""

from __future__ import annotations

import json
import re
import shlex
from pathlib import Path
from typing import Any

import kubernetes_validate
import pytest
import yaml

from caserver.cli import main
from caserver.common.environment import release
from caserver.common.settings import document
from caserver.host.signer.settings import read_settings
from caserver.server.config.agent_config import AgentConfig
from tests.testkit.manual import page, steps
from tests.testkit.programs.helm import CHART, NEEDS_HELM, Refused, render

pytestmark = [pytest.mark.program, NEEDS_HELM]

KUSTOMIZE = CHART.parents[1] / "kubernetes"
PAGES = ("guides/kubernetes.md", "reference/chart.md")
SECRET = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="
WEB = {"shop/web-tls": {"service": "web", "check": ["web:8443", "ingress/traefik:websecure"]}}
RULES = {"services": {"web": {"accounts": ["shop/web"]}, "shop": {"accounts": ["shop/shop"]}}}
ALONE = {"servers": {"enabled": False}, "signer": {"servers": ["https://ca1:8501"], "secrets": WEB}}
PLACEMENT = {
    "nodeSelector": {"pool": "true"},
    "tolerations": [{"key": "dedicated", "operator": "Exists"}],
    "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "zone"}]}},
    "priorityClassName": "high",
}
EVERYTHING = {
    "image": {"repository": "registry.example.com:5000/caserver", "tag": "1.10", "pullSecrets": ["registry"]},
    "servers": {"replicas": 5, "storage": {"size": "2Gi", "className": "fast"}, **PLACEMENT},
    "signer": {"secrets": WEB, "podCertificates": RULES, "login": {"authMethod": "kubernetes"}, **PLACEMENT},
}


def settings_text(objects: dict[Any, Any], program: str) -> str:
    if program == "signer":
        return objects["ConfigMap", "caserver", "caserver-signer"]["data"]["signer.json"]
    pod = pod_of(objects, "StatefulSet")
    (item,) = pod["spec"]["volumes"][0]["downwardAPI"]["items"]  # so a former pod keeps its former settings
    return pod["metadata"]["annotations"][item["fieldRef"]["fieldPath"].split("'")[1]]


def signer_settings(objects: dict[Any, Any], directory: Path) -> Any:
    (directory / "signer.json").write_text(settings_text(objects, "signer"))
    (directory / "pod.hcl").write_text('kubernetes { namespace = "caserver" }')  # in a pod, Kubernetes provides it
    files = [str(directory / name) for name in ("signer.json", "pod.hcl")]
    return read_settings(files, {"KUBERNETES_SERVICE_HOST": "api"})


def pod_of(objects: dict[Any, Any], kind: str) -> dict[str, Any]:
    (pod,) = (found["spec"]["template"] for key, found in objects.items() if key[0] == kind)
    return pod


def without_differences(manifest: dict[str, Any]) -> dict[str, Any]:
    """Remove what only the chart has, and what Kustomize adds when it builds."""
    manifest = json.loads(json.dumps(manifest).replace("caserver-signer-caserver", "caserver-signer"))
    manifest["metadata"] = {"name": manifest["metadata"]["name"]}
    manifest.get("spec", {}).pop("unhealthyPodEvictionPolicy", None)
    if pod := manifest.get("spec", {}).get("template"):
        pod["metadata"] = pod["metadata"]["labels"]["app"]
        if manifest["kind"] == "StatefulSet":
            pod["spec"]["volumes"][0] = pod["spec"]["volumes"][0]["name"]  # the source of the settings
        (container,) = pod["spec"]["containers"]
        for parent, key in (pod["spec"], "volumes"), (container, "volumeMounts"):  # the chart has servers.restoreFrom
            parent[key] = [each for each in parent[key] if each == "config" or each["name"] != "restore"]
        container["image"] = container["image"].removesuffix(f":{release()}")
        container.pop("imagePullPolicy", None)
        for variable in container.get("env", ()):  # only the guide of the chart deletes the first token
            variable["valueFrom"].get("secretKeyRef", {}).pop("optional", None)
    return manifest


def test_the_chart_has_the_objects_and_settings_of_the_kustomize_directories():
    objects = render({"signer": {"podCertificates": RULES}})
    files = (KUSTOMIZE / name for name in ("servers.yaml", "signer/rbac.yaml", "signer/signer.yaml"))
    released = [without_differences(manifest) for file in files for manifest in yaml.safe_load_all(file.read_text())]
    rendered = [without_differences(found) for key, found in objects.items() if key[0] != "ConfigMap"]

    def order(manifest):
        return manifest["kind"], manifest["metadata"]["name"]

    assert sorted(rendered, key=order) == sorted(released, key=order)
    servers = document.read(KUSTOMIZE / "servers.hcl").values
    servers |= {
        "bind_addr": "::",
        "addresses": servers["addresses"] | {"https": ":: 0.0.0.0"},
    }  # only the chart has IPv6
    assert json.loads(settings_text(objects, "servers")) | {"join_existing": False} == servers
    signer = document.read(KUSTOMIZE / "signer/signer.hcl").values
    signer |= {"signer_name": "caserver.internal/mesh", "metrics_addr": "*:8510"}
    assert json.loads(settings_text(objects, "signer")) == signer


@pytest.mark.parametrize("version", ["1.29", kubernetes_validate.latest_version()])
def test_kubernetes_knows_every_field_of_chart_and_example(version):
    files = sorted(CHART.with_name("example").iterdir())
    example = [manifest for file in files for manifest in yaml.safe_load_all(file.read_text())]

    for manifest in [*render(EVERYTHING).values(), *example]:
        assert kubernetes_validate.validate(manifest, version, strict=True)


def test_image_storage_and_scheduling_reach_the_pods():
    objects = render(EVERYTHING)

    for kind in ("StatefulSet", "Deployment"):
        pod = pod_of(objects, kind)["spec"]
        wanted = PLACEMENT | {"imagePullSecrets": [{"name": "registry"}]}
        del pod["affinity"]["podAntiAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"]  # the zones
        assert {name: pod.get(name) for name in wanted} == wanted
        assert pod["containers"][0]["image"] == "registry.example.com:5000/caserver:1.10"
    (claim,) = objects["StatefulSet", "caserver", "caserver"]["spec"]["volumeClaimTemplates"]
    assert (claim["spec"]["storageClassName"], claim["spec"]["resources"]["requests"]["storage"]) == ("fast", "2Gi")
    assert list(json.loads(settings_text(objects, "servers"))["peer"]) == [f"caserver-{number}" for number in range(5)]


def test_null_removes_a_value():
    assert "tolerations" not in pod_of(render({"servers": {"tolerations": None}}), "StatefulSet")["spec"]


def test_no_revision_owns_a_key_or_the_lease():
    objects = render(EVERYTHING)

    assert not {key[0] for key in objects} & {"Secret", "Lease", "PersistentVolumeClaim", "Namespace"}
    assert "persistentVolumeClaimRetentionPolicy" not in objects["StatefulSet", "caserver", "caserver"]["spec"]


def test_the_server_takes_every_further_setting_and_text_stays_text(tmp_path):
    text = '"}\n${dir} {{ .Release.Name }} \\ # ---\nkind: é'
    further = {
        "datacenter": "eu",
        "log_level": "DEBUG",
        "log_json": False,
        "performance": {"raft_multiplier": 5, "rpc_hold_timeout": "9s"},
        "snapshot": {"interval": "30m", "retain": 24},
        "tls": {"names": ["ca.example.com", "192.0.2.1"]},
        "tls_min_version": "tls12",
        "tls_cipher_suites": ["TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"],
        "http_config": {"allowed_hosts": ["*.example.com"], "allow_write_http_from": ["10.0.0.0/8"]},
        "ui_config": {"enabled": False},
        "limits": {"leaf_cache_max": 1000000, "http_max_conns_per_client": 0},
        "connect": {"ca_config": {"LeafCertTTL": "24h"}, "authorize_default": "deny"},
        "acl": {"down_policy": "deny"},
        "audit": {"required": True},
    }
    schema = json.loads((CHART / "values.schema.json").read_text())
    assert further.keys() == schema["properties"]["servers"]["properties"]["settings"]["properties"].keys()
    written = settings_text(render({"servers": {"settings": further}}), "servers")
    (tmp_path / "servers.json").write_text(written.replace("/etc/caserver/cluster", str(tmp_path)))
    (tmp_path / "cluster_secret").write_text(SECRET)

    config = AgentConfig.load(
        [str(tmp_path)], flags={}, environ={"CASERVER_JOIN_EXISTING": "true"}, hostname="caserver-0"
    )

    assert config.join_existing
    settings = json.loads(written)
    assert settings["tls"] == {"auto": True, "names": ["caserver", "caserver.caserver.svc", *further["tls"]["names"]]}
    assert (settings["log_json"], settings["limits"]) == (False, further["limits"])
    assert settings["acl"] == {"enabled": True, "default_policy": "deny", "down_policy": "deny"}
    headers = {"response_headers": {"X-Note": text}}
    written = settings_text(render({"servers": {"settings": {"http_config": headers}}}), "servers")
    assert json.loads(written)["http_config"] == headers


def test_new_settings_restart_only_their_program():
    before = render({"signer": {"secrets": WEB}})
    debug = {"settings": {"log_level": "DEBUG"}}

    for values, restarted in (
        ({"servers": debug, "signer": {"secrets": WEB}}, "StatefulSet"),
        ({"signer": {"secrets": WEB, **debug}}, "Deployment"),
    ):
        after = render(values)
        assert [kind for kind in ("StatefulSet", "Deployment") if pod_of(after, kind) != pod_of(before, kind)] == [
            restarted
        ]


@pytest.mark.parametrize(
    ("credentials", "volumes"),
    [
        ({}, {"config": "configMap", "https": "secret", "token": "secret"}),
        ({"login": {"authMethod": "kubernetes"}, "caSecret": ""}, {"config": "configMap", "token": "projected"}),
    ],
)
def test_the_signer_alone_has_the_files_that_its_settings_name(tmp_path, credentials, volumes):
    further = {"secret_delay": "3m", "refresh_after": "2h", "cluster_name": "eu", "trust_domain": "example.org"}
    objects = render(ALONE | {"signer": ALONE["signer"] | credentials | {"settings": further}})
    pod = pod_of(objects, "Deployment")["spec"]

    assert signer_settings(objects, tmp_path).cluster_name == "eu"
    assert all(key[2].startswith("caserver-signer") and key[1] for key in objects)
    assert {volume["name"]: (volume.keys() - {"name"}).pop() for volume in pod["volumes"]} == volumes
    mounted = {mount["mountPath"] for mount in pod["containers"][0]["volumeMounts"]} - {"/etc/caserver/conf.d"}
    assert set(re.findall(r'"(/etc/caserver/\w+)/', settings_text(objects, "signer"))) == mounted


def test_two_thousand_secrets_fit_the_config_map_and_a_thousand_the_memory(tmp_path):
    secrets = {
        f"team-{number % 200}-production/application-{number}-certificate": {
            "service": f"application-{number}",
            "check": [f"application-{number}:https", "ingress/traefik:websecure"],
        }
        for number in range(2000)
    }
    objects = render({"signer": {"secrets": secrets}})

    assert len(settings_text(objects, "signer")) < 2**20 / 2
    assert len(signer_settings(objects, tmp_path).secrets) == 2000
    limit = pod_of(objects, "Deployment")["spec"]["containers"][0]["resources"]["limits"]["memory"]
    assert int(limit.removesuffix("Mi")) * 2**20 > 1.5 * 150e6
    with pytest.raises(Refused, match="/signer/secrets"):
        render({"signer": {"secrets": secrets | WEB}})


@pytest.mark.parametrize(
    ("values", "said"),
    [
        ({"image": {}}, "image.repository is missing"),
        ({"image": {"repository": "caserver:0.5.0"}}, "/image/repository"),
        ({"image": {"repository": "caserver", "tag": 1.1}}, "/image/tag"),
        ({"server": {}}, "'server' not allowed"),
        ({"servers": {"enabled": "false"}}, "/servers/enabled"),
        ({"servers": {"replicas": 2}}, "/servers/replicas"),
        ({"servers": {"replicas": 0}}, "/servers/replicas"),
        ({"servers": {"storage": {"size": "1GB"}}}, "/servers/storage/size"),
        ({"servers": {"resources": {"limit": {}}}}, "'limit' not allowed"),
        ({"servers": {"settings": {"data_dir": "/var/lib/caserver/new"}}}, "'data_dir' not allowed"),
        ({"servers": {"settings": {"cluster_secret": SECRET}}}, "'cluster_secret' not allowed"),
        ({"servers": {"settings": {"acl": {"enabled": False}}}}, "'enabled' not allowed"),
        ({"signer": {"secrets": {"web-tls": {"service": "web"}}}}, "'web-tls' does not match"),
        ({"signer": {"secrets": {"shop/web-tls": {}}}}, "missing property 'service'"),
        ({"signer": {"secrets": {"shop/web-tls": {"service": "web", "checks": []}}}}, "'checks' not allowed"),
        ({"signer": {"secrets": {"shop/web-tls": {"service": "web", "check": ["web"]}}}}, "'web' does not match"),
        ({"signer": {"secrets": {"shop/web-tls": {"service": "web", "check": ["web:65536"]}}}}, "does not match"),
        ({"signer": {"secrets": {"caserver/web-tls": {"service": "web"}}}}, "in the namespace of the cluster secret"),
        ({"signer": {"secrets": {"kube-system/web-tls": {"service": "web"}}}}, "the tokens of all controllers"),
        ({"signer": {"secrets": WEB | {"team/web-tls": {"service": "web"}}}}, "a Secret in the namespace shop"),
        ({"signer": {"settings": {"secret_delay": 120}}}, "/signer/settings/secret_delay"),
        ({"signer": {"podCertificates": {"services": {"web": {"accounts": ["web"]}}}}}, "'web' does not match"),
        ({"signer": ALONE["signer"]}, "the chart would start its own"),
        ({"servers": {"enabled": False}, "signer": {"secrets": WEB}}, "set signer.servers"),
        (ALONE | {"signer": {"servers": ["https://ca1:8501"]}}, "nothing to install"),
        (ALONE | {"signer": {"servers": ["http://ca1:8500"], "secrets": WEB}}, "/signer/servers/0"),
    ],
)
def test_a_wrong_value_is_refused(values, said):
    with pytest.raises(Refused, match=re.escape(said)):
        render(values)


def test_the_values_of_the_manual_give_settings_that_the_signer_takes(tmp_path):
    examples = re.findall(r"(?s)(?:```yaml|<<'END')\n(.+?)\n(?:```|END)", "".join(map(page, PAGES)))
    examples = [example for example in examples if "signer:" in example]

    assert len(examples) == 3
    for example in examples:
        assert signer_settings(render(yaml.safe_load(example)), tmp_path).warnings == ()


def test_every_command_of_the_manual_exists():
    typed = [part.strip() for link in PAGES for step in steps(link) for part in step.split("&&")]
    commands = [shlex.split(part)[1:] for part in typed if part.startswith("caserver ")]

    assert len(commands) > 5
    assert [words for words in commands if main([*words, "-h"], {}) != 0] == []


def test_chart_and_guide_have_the_version_of_the_package():
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())

    assert {chart["version"], chart["appVersion"], *re.findall(r"caserver:(\d+\.\S+)", page(PAGES[0]))} == {release()}
