"""The chart fits the rules of ordinary clusters: labels, users, accounts, a parent chart, and its values for recoveries."""

from __future__ import annotations

import json
import re
import shutil
from typing import Any

import kubernetes_validate
import pytest
import yaml

from caserver.common.environment import release
from tests.testkit.programs.helm import CHART, NEEDS_HELM, Refused, helm, render

pytestmark = [pytest.mark.program, NEEDS_HELM]

SIGNER = {"secrets": {"shop/web-tls": {"service": "web"}}, "podCertificates": {"namespaces": {"a": {"prefix": ""}}}}
SERVERS = "StatefulSet", "caserver", "caserver"
IDS = {"runAsUser", "runAsGroup", "fsGroup"}
BACKUP = {"secret": {"secretName": "caserver-backup"}}


def pods(objects: dict[Any, Any]) -> list[dict[str, Any]]:
    """Return the pod templates of the servers and of the signer."""
    return [objects[key]["spec"]["template"] for key in (SERVERS, ("Deployment", "caserver", "caserver-signer"))]


def server_pod(**servers: Any) -> dict[str, Any]:
    return render({"servers": servers})[SERVERS]["spec"]["template"]["spec"]


def test_every_object_and_pod_has_the_standard_and_the_common_labels():
    common = {"commonLabels": {"team": "true", "app": "platform"}, "commonAnnotations": {"owner": 'a: "b"\n{{ c }}'}}
    objects = render({"global": common, "servers": {"serviceAccount": {"create": True}}, "signer": SIGNER})
    standard = {"name": "caserver", "instance": "caserver", "version": release(), "managed-by": "Helm"}
    wanted = {f"app.kubernetes.io/{key}": value for key, value in standard.items()} | {"team": "true"}

    for each in (*objects.values(), *pods(objects)):
        assert each["metadata"]["labels"].items() >= wanted.items()
        assert each["metadata"]["labels"]["app.kubernetes.io/component"] in ("server", "signer")
        assert each["metadata"]["annotations"].items() >= common["commonAnnotations"].items()
    assert [pod["metadata"]["labels"]["app"] for pod in pods(objects)] == ["caserver", "caserver-signer"]
    assert objects[SERVERS]["spec"]["volumeClaimTemplates"][0]["metadata"] == {"name": "data"}
    for each in objects.values():
        assert kubernetes_validate.validate(each, "1.29", strict=True)


@pytest.mark.parametrize(("tag", "label"), [(f"1.2@sha256:{'0' * 64}", "1.2"), ("a" * 62 + "-b", "a" * 62)])
def test_the_version_label_is_valid_for_each_tag(tag, label):
    objects = render({"image": {"repository": "caserver", "tag": tag}})

    assert objects[SERVERS]["metadata"]["labels"]["app.kubernetes.io/version"] == label


def test_labels_and_annotations_of_pods_reach_only_their_pods_and_keep_the_settings():
    own = {"podLabels": {"tier": "ca"}, "podAnnotations": {"note": "x", "caserver.internal/settings": "{}"}}

    server, signer = (pod["metadata"] for pod in pods(render({"servers": own, "signer": SIGNER})))

    assert (server["labels"]["tier"], server["annotations"]["note"]) == ("ca", "x")
    assert "peer" in json.loads(server["annotations"]["caserver.internal/settings"])
    assert not {"tier", "note"} & {*signer["labels"], *signer["annotations"]}


@pytest.mark.parametrize(
    ("openshift", "fixed"), [(True, set()), ({"enabled": True}, set()), (False, IDS), ({"enabled": False}, IDS)]
)
def test_openshift_assigns_the_ids(openshift, fixed):
    for pod in pods(render({"global": {"openshift": openshift}, "signer": SIGNER})):
        assert pod["spec"]["securityContext"].keys() & IDS == fixed
        assert pod["spec"]["securityContext"]["runAsNonRoot"]


def test_the_preference_for_zones_joins_the_preferences_of_the_user():
    own = {"weight": 5, "podAffinityTerm": {"topologyKey": "rack"}}
    member = "preferredDuringSchedulingIgnoredDuringExecution"

    first, zones = server_pod(affinity={"podAntiAffinity": {member: [own]}})["affinity"]["podAntiAffinity"][member]

    assert (first, zones["podAffinityTerm"]["topologyKey"]) == (own, "topology.kubernetes.io/zone")


@pytest.mark.parametrize(
    ("account", "used", "created"),
    [
        ({}, None, []),
        ({"name": "own"}, "own", []),
        ({"create": True}, "caserver", ["caserver"]),
        ({"create": True, "name": "own"}, "own", ["own"]),
    ],
)
def test_the_servers_get_their_service_account_without_its_token(account, used, created):
    objects = render({"servers": {"serviceAccount": account | {"annotations": {"role": "ca"}}}})
    pod = objects[SERVERS]["spec"]["template"]["spec"]

    assert (pod.get("serviceAccountName"), pod["automountServiceAccountToken"]) == (used, False)
    accounts = {key[2]: each["metadata"]["annotations"] for key, each in objects.items() if key[0] == "ServiceAccount"}
    assert accounts == {name: {"role": "ca"} for name in created}


def test_the_servers_get_the_token_on_request():
    assert server_pod(automountServiceAccountToken=True)["automountServiceAccountToken"] is True


@pytest.mark.parametrize("servers", [{"joinExisting": True}, {"restoreFrom": BACKUP}])
def test_servers_of_an_existing_ca_join_and_get_no_first_token(servers):
    assert server_pod(**servers)["containers"][0]["env"] == [{"name": "CASERVER_JOIN_EXISTING", "value": "true"}]


@pytest.mark.parametrize(("source", "partition"), [({}, 3), (BACKUP, 0)])
def test_a_restore_reaches_all_pods_despite_a_partition(source, partition):
    objects = render({"servers": {"updatePartition": 3, "restoreFrom": source}})

    strategy = objects["StatefulSet", "caserver", "caserver"]["spec"]["updateStrategy"]
    assert strategy["rollingUpdate"] == {"partition": partition}


@pytest.mark.parametrize(
    ("source", "volume"),
    [
        (BACKUP, {"secret": {"secretName": "caserver-backup", "optional": True}}),
        ({"nfs": {"server": "nas", "path": "/ca"}}, {"nfs": {"server": "nas", "path": "/ca"}}),
    ],
)
def test_a_restored_server_starts_again_without_the_secret_of_its_backup(source, volume):
    assert server_pod(restoreFrom=source)["volumes"][0] == {"name": "restore", **volume}


@pytest.mark.parametrize(
    ("servers", "advice"),
    [
        ({}, ["set servers.joinExisting"]),
        ({"restoreFrom": BACKUP}, ["remove servers.restoreFrom"]),
        ({"joinExisting": True}, []),
    ],
)
def test_the_notes_name_the_next_value(servers, advice):
    said = helm("install", "caserver", CHART, "--dry-run=client", values={"servers": servers})

    assert re.findall(r"(?:set|remove) servers\.\w+", said.partition("NOTES:")[2]) == advice


def test_unready_signers_may_be_evicted():
    budget = render({"signer": SIGNER})["PodDisruptionBudget", "caserver", "caserver-signer"]

    assert budget["spec"]["unhealthyPodEvictionPolicy"] == "AlwaysAllow"


def test_the_version_that_flux_gives_a_chart_makes_a_valid_label(tmp_path):
    chart = shutil.copytree(CHART, tmp_path / "caserver")
    (chart / "Chart.yaml").write_text((CHART / "Chart.yaml").read_text().replace("\nappVersion", "+abc123\nappVersion"))

    assert f'"caserver-{release()}_abc123"' in helm("template", "caserver", chart, values={})


@pytest.mark.parametrize("enabled", [True, False])
def test_a_parent_chart_turns_the_chart_on_and_off(tmp_path, enabled):
    shutil.copytree(CHART, tmp_path / "charts/caserver")
    dependency = {"name": "caserver", "version": release(), "condition": "caserver.enabled"}
    parent = {"apiVersion": "v2", "name": "platform", "version": "1.0.0", "dependencies": [dependency]}
    (tmp_path / "Chart.yaml").write_text(yaml.safe_dump(parent))
    values = {
        "caserver": {"enabled": enabled, "image": {"repository": "caserver"}},
        "global": {"domain": "example.com"},
    }

    assert ("kind: StatefulSet" in helm("template", "platform", tmp_path, values=values)) == enabled


@pytest.mark.parametrize(
    ("values", "said"),
    [
        ({"enabled": False}, "only a parent chart reads that value"),
        ({"global": {"openshift": "false"}}, "/global/openshift"),
        ({"global": {"commonLabels": {"team": 1}}}, "/global/commonLabels/team"),
        ({"servers": {"podLabels": {"app": "other"}}}, "servers.podLabels has the label app"),
        ({"signer": {"podLabels": {"app": "caserver"}}}, "signer.podLabels has the label app"),
        *(
            ({"servers": {"volumes": [{"name": name, "emptyDir": {}}]}}, f"its own volume {name}")
            for name in ("data", "config", "cluster", "restore")
        ),
        ({"servers": {"extraEnv": [{"name": "CASERVER_DATA_DIR", "value": "/new"}]}}, "use servers.settings"),
        ({"servers": {"serviceAccount": {"name": "caserver-signer"}}}, "the account of the signer"),
        ({"servers": {"settings": {"snapshot": {"dir": "backups"}}}}, "/servers/settings/snapshot/dir"),
        ({"servers": {"joinExisting": "false"}}, "/servers/joinExisting"),
        ({"servers": {"restoreFrom": {"emptyDir": {}}}}, "emptyDir"),
        ({"servers": {"updatePartition": -1}}, "/servers/updatePartition"),
    ],
)
def test_a_wrong_value_is_refused(values, said):
    with pytest.raises(Refused, match=re.escape(said)):
        render(values)
