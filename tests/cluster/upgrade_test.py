"""Real servers of several releases in one cluster. Earlier releases are installed from the history."""

import time
from contextlib import ExitStack

import pytest

from caserver.common.environment import release
from caserver.pki.host_proof import make_proof
from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from tests.sim.mesh.verifiers import from_pem
from tests.testkit.judges.invariants import verifies
from tests.testkit.keys import private_key
from tests.testkit.manual import all_compared, compare, steps
from tests.testkit.processes import mixed_cluster
from tests.testkit.processes.changing import LONG_TIMEOUTS, check_load, replace_all, steady_load
from tests.testkit.processes.cluster import (
    ACL_SETTINGS,
    MANAGEMENT,
    Cluster,
    keygen,
    wait_for,
)
from tests.testkit.processes.mixed_cluster import (
    CURRENT,
    FINISH,
    LEAF,
    ROOTS,
    Traffic,
    cli,
    in_one_wording,
    joined_agent,
    lead,
    level,
    linked,
    read,
    replace_root,
    send_snapshot,
    start,
    write,
)
from tests.testkit.processes.other_releases import V0_1, V0_2, altered, installed
from tests.testkit.processes.workload_agent import WorkloadAgent
from tests.testkit.programs.openbao import unique
from tests.testkit.spellings import with_short_names
from tests.testkit.trials.torture_load import CONNECT
from tests.testkit.waiting import HANG_LIMIT

second = mixed_cluster.second


@pytest.fixture(scope="module")
def oldest():
    return installed(V0_1.commit)


def check_unfinished(new, old, oldest):
    """Only n1 runs this release: that is a hint everywhere, and no fault."""
    steps = f"upgrade n2 ({V0_1.version}), n3 ({V0_1.version}); then {FINISH}"
    assert steps in with_short_names(cli(new, "operator upgrade finish", code=1))
    assert steps in with_short_names(cli(new, "operator upgrade status"))
    assert steps in with_short_names(cli(new, "operator raft add-peer n4 -address=127.0.0.1:1", code=1))
    assert FINISH in in_one_wording(cli(old, "operator raft add-peer n4 -address=127.0.0.1:1", code=1))
    assert FINISH in in_one_wording(cli(old, "operator raft remove-peer -id=n3", code=1))
    assert f"{release()} on n1; {V0_1.version} on n2, n3; cluster level 1" in cli(new, "connect ca doctor")
    assert [line.split()[-3:] for line in cli(new, "members").splitlines()[1:3]] == [
        [release(), "1", str(HIGHEST_LEVEL)],
        [V0_1.version, "1", "1"],
    ]
    assert read(new, "/v1/status/ready")["Degraded"] == []
    assert "address of an upgraded server" in cli(old, "operator upgrade status", code=1)
    assert "FAIL" not in cli(old, "connect ca doctor") + cli(new, "connect ca doctor", program=oldest)


@pytest.mark.story
def test_a_cluster_of_the_oldest_release_is_upgraded_under_traffic(tmp_path, oldest):
    connect = {"ca_config": {"csr_max_per_second": 0}}
    with Cluster(tmp_path, connect=connect, settings={"acl": ACL_SETTINGS}) as cluster, ExitStack() as stack:
        n1, n2, n3 = cluster
        for node in cluster:
            node.release = oldest
        cluster.start_ready()
        (first_root,) = read(n1, ROOTS)["Roots"]
        for name, program in (("old", oldest), ("new", CURRENT)):
            stack.enter_context(joined_agent(cluster, tmp_path / name, program))
        traffic = stack.enter_context(Traffic(cluster, [tmp_path / name / "files" for name in ("old", "new")]))

        traffic.replace(n1, CURRENT)
        lead(cluster, n2)
        check_unfinished(n1, n2, oldest)
        write(n1, "/v1/connect/ca/rotate")
        lead(cluster, n1)
        write(n2, "/v1/connect/ca/rotate")
        send_snapshot(traffic, n2, oldest)  # n3 stops here if its state has other bytes than the leader's
        lead(cluster, n3)
        send_snapshot(traffic, n2, CURRENT)
        traffic.replace(n3, CURRENT)
        assert level(n3) == 1
        traffic.replace(n1, oldest)
        assert f"upgrade n1 ({V0_1.version})" in cli(n2, "operator upgrade finish", code=1)
        with traffic.replacing(n1, CURRENT):
            assert "start n1 (not connected" in cli(n2, "operator upgrade finish", code=1)
        assert f"Cluster level {HIGHEST_LEVEL};" in cli(cluster.followers()[0], "operator upgrade finish")
        assert [level(node) for node in cluster] == [HIGHEST_LEVEL] * 3

        roots = read(n1, ROOTS)["Roots"]
        active = {each["RootCert"] for each in roots if each["Active"]}
        wait_for(
            "new leaves of both agents", lambda: all(verifies(each.chain, active) for each in traffic.proxies()) or None
        )
        traffic.flows()
        stack.close()
        assert len(roots) == 3
        assert all(verifies(leaf, {first_root["RootCert"]}) for leaf in traffic.leaves)
        assert not [node.name for node in cluster if "differs" in node.log or "Traceback" in node.log]


@pytest.mark.story
def test_a_cluster_of_the_second_release_is_upgraded_with_agents_of_both_releases(tmp_path, second):
    connect, services = {"ca_config": {"csr_max_per_second": 0}}, [tmp_path / name / "files" for name in ("old", "new")]
    secret, settings = keygen(), {"acl": ACL_SETTINGS}
    with Cluster(tmp_path, connect=connect, settings=settings, secret=secret) as cluster, ExitStack() as agents:
        n1, n2, n3 = cluster
        for node in cluster:
            node.release = second
        cluster.start_ready()
        for name, program in (("old", second), ("new", CURRENT)):
            agents.enter_context(joined_agent(cluster, tmp_path / name, program))
        replace_root(n1, services)

        with Traffic(cluster, services) as traffic:
            traffic.replace(n1, CURRENT)
            for leader, asked in ((n2, n1), (n1, n2)):
                lead(cluster, leader)
                refused = asked.put("/v1/operator/upgrade/finish", token=MANAGEMENT)
                assert f"upgrade n2 ({V0_2.version}), n3 ({V0_2.version}); then {FINISH}" in in_one_wording(
                    refused.text
                )
                traffic.flows()
        replace_root(n2, services)  # without traffic: a withdrawal may fail a handshake
        csr = write(n1, "/v1/connect/ca/csr").json()["CSR"]
        (failure,) = (line for line in cli(n2, "connect ca doctor", code=1).splitlines() if "FAIL" in line)
        assert "not in the trust bundle" in failure  # release 0.2.0 still offers a link to the withdrawn root
        assert "FAIL" not in cli(n1, "connect ca doctor") + cli(n1, "connect ca doctor", program=second)
        with joined_agent(cluster, tmp_path / "during", CURRENT), Traffic(cluster, services) as traffic:
            send_snapshot(traffic, n2, second)  # n3 stops here if its state has other bytes than the leader's
            traffic.replace(n2, CURRENT)
            traffic.replace(n3, CURRENT)
            assert level(n3) == V0_2.level
            (tmp_path / "before-finish.snap").write_bytes(n3.get("/v1/snapshot", token=MANAGEMENT).body)
            assert write(n3, "/v1/operator/upgrade/finish").json()["Level"] == HIGHEST_LEVEL
            traffic.flows()

        assert write(n2, "/v1/connect/ca/csr").json()["CSR"] == csr
        with joined_agent(cluster, tmp_path / "after", second):
            replace_root(n3, [*services, tmp_path / "after/files"])
        assert not [node.name for node in cluster if "differs" in node.log or "Traceback" in node.log]
        cluster.stop(n3)
        n3.release = second
        cluster.start(n3)
        assert n3.exit_code() == 1
        assert "run the caserver version that wrote it" in n3.log.splitlines()[-1]

    with Cluster(tmp_path / "back", ["n1"], secret=secret, grows=True) as cluster:
        (node,) = cluster
        node.release, node.extra = second, [f"-restore={tmp_path}/before-finish.snap"]
        cluster.start_ready()
        assert write(node, "/v1/connect/ca/csr").json()["CSR"] == csr


@pytest.mark.story
def test_agents_of_both_releases_get_granted_names_from_vault_without_a_loop(tmp_path, second, vault_server):
    config = {"address": vault_server.address, "token": vault_server.token}
    config |= {"root_pki_path": unique("root"), "intermediate_pki_path": unique("leaves")}
    config |= dict.fromkeys(("leaf_dns_names", "leaf_common_name"), "{service}.mesh")
    connect = {"ca_provider": "vault", "ca_config": config}

    def held(name):
        return from_pem((tmp_path / name / "files/cert.pem").read_text())[0]

    with Cluster(tmp_path, connect=connect, settings={"acl": ACL_SETTINGS}) as cluster, ExitStack() as agents:
        n1, n2, _ = cluster
        cluster.start_ready()
        lead(cluster, n2)
        running = {}
        for name, program, address in (("old", second, "192.0.2.1"), ("new", CURRENT, "2001:db8::1")):
            write(n1, f"/v1/connect/ca/service/{name}", {"DNSNames": [f"{name}.org"], "TTL": "15m"})
            running[name] = agents.enter_context(joined_agent(cluster, tmp_path / name, program, IPAddresses=[address]))
            assert held(name).names == {f"CN={name}.mesh", f"{name}.mesh", f"{name}.org", address}
            assert 800 < held(name).ends - held(name).begins < 910
        invited = write(n1, "/v1/acl/join-token", {"Services": ["web"], "DNSNames": ["n3"]}).json()["JoinToken"]
        joining = {"Proof": make_proof(private_key("ec-256"), int(time.time())), "JoinToken": invited}
        token = n1.request("POST", "/v1/acl/join", joining).json()["SecretID"]
        assert from_pem(n1.get(f"{LEAF}web", token=token).json()["CertPEM"])[0].names == {"CN=web.mesh", "web.mesh"}

        first, new = held("old"), held("new")
        for agent in running.values():
            agent.stop()
            agent.start()
        # It computes the names itself, so it replaces such a leaf once at each start.
        old = wait_for("another leaf of the older agent", lambda: leaf if (leaf := held("old")) != first else None)
        assert held("new") == new
        assert "upgrade them" in write(n1, "/v1/connect/ca/renew?service=old").text
        assert "upgrade them" not in write(n1, "/v1/connect/ca/renew?service=new").text
        cluster.kill(n2)
        wait_for("a new key", lambda: held("new").parsed.public_key() != new.parsed.public_key() or None, within=120)

        assert (held("old"), held("new").names) == (old, new.names)


@pytest.mark.story
def test_an_agent_that_is_upgraded_after_a_restore_keeps_the_lost_root(tmp_path, second):
    state = tmp_path / "state"

    def agent(service, program):
        file = tmp_path / service / "workload.hcl"
        file.parent.mkdir()
        block = f'workload "{service}" {{ directory = "{file.parent}/files" }}'
        file.write_text(f'servers = ["{node.url}"]\nstate_file = "{state}"\n{block}')
        return WorkloadAgent(file.parent, f"-config-file={file}", environ=program)

    with Cluster(tmp_path, ["n1"]) as cluster:
        (node,) = cluster.start_ready()
        backup = node.get("/v1/snapshot").body
        write(node, "/v1/connect/ca/rotate")
        both = [each["RootCert"] for each in read(node, ROOTS)["Roots"]]
        with agent("web", second):
            write(node, "/v1/snapshot", backup)
            wait_for("the handover", lambda: (state.exists() and "drop_at" in state.read_text()) or None)

        with agent("db", CURRENT):  # another service, so it is ready only after an answer of the server
            assert [each in (tmp_path / "db/files/roots.pem").read_text() for each in both] == [True, True]


@pytest.mark.story
def test_backups_and_the_oldest_release_before_and_after_the_finish(tmp_path, oldest):
    with Cluster(tmp_path, ("ca1", "ca2", "ca3")) as cluster:  # as in the guide
        n1, n2, n3 = cluster
        n3.release = oldest
        linked(cluster.start_ready())
        assert level(n1) == 1, "a new cluster begins at the level that all its servers know"
        before = n1.get("/v1/snapshot").body
        write(n3, "/v1/snapshot", before)
        cluster.stop(n3)
        start(cluster, n3, CURRENT)
        for step in steps("guides/upgrading.md"):
            words = step.removeprefix("caserver ").replace("before-finish", f"{tmp_path}/before-finish")
            compare(step, cli(n1, words).replace(f"{tmp_path}/", ""), varying=r"\d+ kB")
        all_compared("guides/upgrading.md")
        write(n1, "/v1/snapshot", before)
        assert level(n3) == HIGHEST_LEVEL

        cluster.stop(n3)
        n3.release = oldest
        cluster.start(n3)
        assert n3.process is not None
        assert n3.process.wait(HANG_LIMIT) == 1
        assert "run the caserver version that wrote it" in n3.log.splitlines()[-1]
        start(cluster, n3, CURRENT)

        cluster.stop(n3)
        n3.wipe()
        n3.release, n3.extra = oldest, ["-rejoin"]
        cluster.start(n3)
        cluster.wait_for_log("run the same release of caserver on both", n3)
        both = f"{n3.name} runs caserver {V0_1.version}, this server runs {release()}"
        wait_for("the conflict", lambda: both in str(read(n2, "/v1/status/ready")) or None)
        assert wait_for("an answer", lambda: n3.try_get("/v1/status/ready")).status == 503
        assert n2.get(f"{LEAF}web").status == 200
        cluster.stop(n3)
        wait_for("the end of the conflict", lambda: both not in str(read(n2, "/v1/status/ready")) or None)


@pytest.mark.story
def test_an_upgraded_cluster_replaces_all_its_servers_after_the_finish(tmp_path, oldest):
    with Cluster(tmp_path, connect=CONNECT, settings=LONG_TIMEOUTS) as cluster:
        n1, n2, n3 = cluster
        for node in cluster:
            node.release = oldest
        cluster.start_ready()
        add = "operator raft add-peer n4 -address=127.0.0.1:" + str(cluster.newcomer("n4").server_port)
        for node in cluster:
            assert cluster.stop(node) == 0
            start(cluster, node, CURRENT)
            if node is n1:
                for leader in (n2, n1):
                    lead(cluster, leader)
                    assert FINISH in in_one_wording(cli(n1, add, code=1))
                assert "upgrade" in cli(n2, add, code=1)
        assert FINISH in in_one_wording(cli(n3, add, code=1))
        assert FINISH in in_one_wording(cli(n3, "operator raft remove-peer -id=n1", code=1))
        write(n1, "/v1/operator/upgrade/finish")

        with steady_load(cluster) as load:
            assert "remove the leader" in list(replace_all(cluster, load))
            check_load(cluster, load)

        for node in (n1, cluster.node("n6")):
            files = {file: file.read_bytes() for file in node.data_dir.iterdir()}
            node.release, node.extra = oldest, []
            cluster.start(node)
            assert node.exit_code() == 1
            assert "that wrote it" in node.log.splitlines()[-1]
            assert {file: file.read_bytes() for file in node.data_dir.iterdir()} == files


def check_excluded(node, both):
    wait_for(
        "the refusal", lambda: ((reply := node.try_get("/v1/agent/connect/ca/roots")) and reply.status == 503) or None
    )
    for path in (
        "/v1/status/ready",
        "/v1/connect/ca/roots",
        "/v1/connect/ca/roots?stale",
        f"{LEAF}web",
        "/v1/operator/upgrade",
    ):
        for token in (MANAGEMENT, "created-while-it-was-away"):
            reply = node.get(path, token=token)
            if reply.status != 403 or not path.startswith("/v1/operator"):
                assert (reply.status, both in reply.text) == (503, True), (path, reply.text)
    assert both in cli(node, "connect ca doctor", code=1)


def test_a_server_with_another_frame_version_is_not_ready_and_names_both_releases(tmp_path):
    other = altered(tmp_path / "other", "9.0.0", "server/node/frames.py", "\nVERSION = 6", "\nVERSION = 7")
    with Cluster(tmp_path, settings={"acl": ACL_SETTINGS}).start_ready() as cluster:
        n1, _, n3 = cluster
        assert level(n1) == HIGHEST_LEVEL
        cluster.stop(n3)
        n3.release = other
        cluster.start(n3)

        check_excluded(n3, f"runs caserver {release()}, this server runs 9.0.0")
        assert read(n1, "/v1/status/ready")["Ready"]
        assert read(n1, f"{LEAF}web")["Service"] == "web"


def test_this_release_stays_away_from_a_cluster_at_a_later_level(tmp_path):
    line = "HIGHEST_LEVEL = {}"
    later = altered(
        tmp_path / "later", "9.0.0", "server/state/stored/level_numbers.py", line.format(HIGHEST_LEVEL), line.format(9)
    )
    with Cluster(tmp_path, settings={"acl": ACL_SETTINGS}) as cluster:
        for node in cluster:
            node.release = later
        *_, n3 = cluster.start_ready()
        cluster.stop(n3)
        n3.release = {}
        cluster.start(n3)
        assert n3.process is not None
        assert n3.process.wait(HANG_LIMIT) == 1
        assert f"has cluster level 9, but the highest level here is {HIGHEST_LEVEL}; run the caserver version" in n3.log

        n3.wipe()
        n3.extra = ["-rejoin"]
        cluster.start(n3)
        check_excluded(n3, f"runs caserver 9.0.0, this server runs {release()}; the cluster is at level 9")


def test_one_word_in_its_declaration_gives_an_operation_its_level(tmp_path):
    end = ")\nclass ReadAudit("
    gated = altered(tmp_path / "gated", "9.0.0", "server/operations/cluster.py", end, f", level=9{end}")
    with Cluster(tmp_path, ["n1"], dev=True) as cluster:
        (node,) = cluster
        node.release = gated
        cluster.start_ready()
        reply = node.get("/v1/operator/audit")

    assert reply.status == 409
    assert reply.text.startswith("ReadAudit needs cluster level 9")
    assert reply.text.endswith(f"upgrade n1 (9.0.0); then {FINISH}")
