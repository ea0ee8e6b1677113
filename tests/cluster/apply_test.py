"""``apply`` with real servers: its guide, a leader that is killed during a run, and a cluster that is being upgraded."""

import json
import re
import subprocess
import sys
from datetime import timedelta

import pytest

from caserver.pki.certificates import load_certificate
from tests.testkit.manual import all_compared, compare, steps
from tests.testkit.processes.cluster import ACL_SETTINGS, CONFIGURATION, MANAGEMENT, Cluster, wait_for
from tests.testkit.processes.mixed_cluster import CURRENT, ROOTS, cli, lead, read, start, write
from tests.testkit.processes.other_releases import FORMER, V0_4, installed
from tests.testkit.processes.region import Region
from tests.testkit.programs import softhsm
from tests.testkit.programs.new_openssl import CASERVER, needs_new_openssl
from tests.testkit.programs.openbao import unique

SERVICES = "/v1/connect/ca/services"


def test_the_guide(tmp_path):
    with Region(tmp_path / "ca") as region:
        region.init({f"ca{number}": f"127.0.0.{number}" for number in (1, 2, 3)}).wait_ready()
        codes = []
        for command in steps("guides/apply.md"):
            code, printed = region.attempt(f"{{ {command}\n}}")
            compare(command, printed)
            codes.append(code)

        assert codes == [0, 0, 0, 0, 0, 0, 0, 2]
        assert "1 updated" in region.type("caserver apply mesh.hcl")
        refusal = region.type("caserver config set LeafCertTTL=1h -token-file=prometheus.token", fails=True)
        assert "operator:write" in refusal
    all_compared("guides/apply.md")


def test_a_pipeline_with_an_ascii_locale_loses_no_character(tmp_path):
    file = tmp_path / "mesh.hcl"
    file.write_text('policy "p" { rules = "# Größe 🔑" }', encoding="utf-8")
    with Cluster(tmp_path, ["n1"], settings={"acl": ACL_SETTINGS}) as cluster:
        (node,) = cluster.start_ready()
        ascii_locale = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}

        applied = json.loads(cli(node, f"apply -format=json {file}", program=ascii_locale))

        assert applied["Changes"][0]["After"] == {"rules": "# Größe 🔑\n"}
        assert "# Größe 🔑" in cli(node, "export", program=ascii_locale)


def test_a_run_that_loses_its_leader_and_its_terminal_is_completed_by_the_next(tmp_path):
    wanted = {f"s{number}": {"dns_names": [f"s{number}.org"]} for number in range(150)}
    file = tmp_path / "mesh.json"
    file.write_text(json.dumps({"service": wanted}))
    with Cluster(tmp_path, settings={"acl": ACL_SETTINGS}) as cluster:
        leader = cluster.start_ready().leader()
        asked = cluster.followers()[0]

        def granted():
            answer = asked.get(f"{SERVICES}?stale", token=MANAGEMENT)
            return len(answer.json()["Services"])

        command = [sys.executable, "-m", "caserver", "apply", f"-http-addr={asked.url}", f"-token={MANAGEMENT}", file]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as run:
            try:
                wait_for("the first write", lambda: granted() or None)
                cluster.kill(leader)
                more = min(granted() + 3, len(wanted))
                wait_for("a write to the next leader", lambda: granted() >= more or run.poll())
            finally:
                run.kill()

        cli(asked, f"apply {file}")

        assert json.loads(cli(asked, "export -format=json"))["service"] == wanted


@pytest.mark.parametrize("older", [V0_4, FORMER], ids=lambda older: older.version)
def test_a_file_is_applied_before_during_and_after_the_upgrade_of_the_former_release(tmp_path, older):
    former = installed(older.commit)
    file = tmp_path / "mesh.json"

    def apply(asked, number):
        config = {"jwks_url": "http://127.0.0.1:1", "bound_issuer": "https://a.example", "bound_audiences": ["a"]}
        content = {
            "ca": {"leaf_cert_ttl": f"{number}h"},
            "service": {"db": {"dns_names": [f"db{number}.org"]}, f"s{number}": {"ttl": "1h"}},
            "jwt_issuer": {"ttl": f"{number}m"},
            "auth_method": {
                "m": {"description": str(number), "config": config, "binding_rule": {"bind_name": str(number)}}
            },
            "policy": {"p": {"rules": f"# {number}"}, f"p{number}": {"rules": ""}},
        }
        file.write_text(json.dumps(content))
        assert "Applied: " in cli(asked, f"apply -prune {file}")
        assert [grant["Service"] for grant in read(asked, SERVICES)["Services"]] == ["db", f"s{number}"]
        file.write_text(cli(asked, "export -format=json"))
        assert "No changes" in cli(asked, f"apply -prune -dry-run {file}")

    with Cluster(tmp_path, settings={"acl": ACL_SETTINGS}) as cluster:
        n1, n2, n3 = cluster
        for node in cluster:
            node.release = former
        cluster.start_ready()
        apply(n1, 1)

        assert cluster.stop(n1) == 0
        start(cluster, n1, CURRENT)
        for number, asked, leader in ((2, n1, n2), (3, n2, n1)):
            lead(cluster, leader)
            apply(asked, number)

        for node in (n2, n3):
            assert cluster.stop(node) == 0
            start(cluster, node, CURRENT)
        cli(n3, "upgrade finish")
        apply(n3, 4)
        assert not [node.name for node in cluster if "differs" in node.log or "Traceback" in node.log]


def try_exports(node, file, configuration):
    """Rotate to a configuration. The former export must not rotate back, and the next one must change only what was edited."""
    file.write_text(cli(node, "export"))
    write(node, f"{CONFIGURATION}?allow-unchecked", configuration)
    root = read(node, ROOTS)["ActiveRootID"]
    assert "Nothing has changed" in cli(node, f"apply {file}", code=1)

    exported = cli(node, "export")
    file.write_text(exported)
    assert "No changes" in cli(node, f"apply -prune {file}")
    file.write_text(re.sub(r'leaf_cert_ttl = "\w+"', 'leaf_cert_ttl = "30h"', exported))
    assert "1 updated" in cli(node, f"apply {file}")

    leaf = load_certificate(read(node, f"/v1/agent/connect/ca/leaf/{configuration['Provider']}")["CertPEM"])
    assert round((leaf.not_valid_after_utc - leaf.not_valid_before_utc) / timedelta(hours=1)) == 30
    assert read(node, ROOTS)["ActiveRootID"] == root


def test_exports_with_an_hsm_and_with_vault(tmp_path, openbao):
    softhsm.require()
    file = tmp_path / "mesh.hcl"
    vault = {"Address": openbao.address, "Token": openbao.token}
    paths = {"RootPKIPath": unique("root"), "IntermediatePKIPath": unique("intermediate")}
    with Cluster(tmp_path, ["n1"], settings={"acl": ACL_SETTINGS}) as cluster:
        softhsm.SoftHSM(tmp_path / "hsm").attach(cluster)
        (node,) = cluster.start_ready()

        try_exports(node, file, {"Provider": "pkcs11", "Config": {}})
        try_exports(node, file, {"Provider": "vault", "Config": vault | paths})

        assert f'"{openbao.token}"' not in file.read_text()


@needs_new_openssl
def test_exports_with_an_mldsa_root(tmp_path):
    settings = {"PrivateKeyType": "mldsa", "PrivateKeyBits": 65}
    with Cluster(tmp_path, ["n1"], settings={"acl": ACL_SETTINGS}) as cluster:
        (node,) = cluster
        node.program = CASERVER
        cluster.start_ready()

        try_exports(node, tmp_path / "mesh.hcl", {"Provider": "consul", "Config": settings})
