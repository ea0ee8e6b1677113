"""Hosts join real servers with one string, and stay connected through everything that changes a CA."""

import json
import re
import shutil
import time
from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

import pytest
from msgspec.structs import replace

from caserver.cli import main
from caserver.client import Client, ClientError, ClientSettings
from caserver.client.authorities import Authorities
from caserver.client.host_keys import new_key
from caserver.client.join_file import read_join
from caserver.client.runtime import SYSTEM, Runtime
from caserver.client.state_file import read_state
from caserver.common.environment import SystemEntropy
from caserver.common.files import DRAFT
from caserver.host.workload import joining
from caserver.host.workload.access import Access, ClocksDiffer, servers_of
from caserver.host.workload.settings import read_settings
from caserver.pki.ca_list import fingerprint
from caserver.pki.host_proof import make_proof
from caserver.server.keys.https_ca import HttpsCA
from caserver.server.keys.keyring import Keyring
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.judges.invariants import verifies
from tests.testkit.processes.cluster import MANAGEMENT, free_ports, keygen, run_cli, wait_for
from tests.testkit.processes.joining import THREE, admin, invited, servers, started
from tests.testkit.processes.secret_change import Load, roll
from tests.testkit.processes.workload_agent import WorkloadAgent, host


def join(file, state, services=("web",), runtime=SYSTEM, **flags):
    flags = {key: str(value) for key, value in {"state_dir": state, **flags}.items()}
    workloads = {each: {"directory": f"{state}-{each}"} for each in services}
    return joining.join(
        file, state, read_settings([], client=ClientSettings(), flags=flags, workloads=workloads), runtime
    )


def follows(cluster, *directories):
    """Replace the root as after a theft, and wait until each host has a leaf of the new one."""
    node = cluster.answering[0]
    stolen = node.get("/v1/connect/ca/roots").json()["ActiveRootID"]
    admin(cluster, "connect", "ca", "distrust", stolen)
    admin(cluster, "connect", "ca", "withdraw", "-now", stolen)
    (root,) = (each["RootCert"] for each in node.get("/v1/connect/ca/roots").json()["Roots"])
    for each in directories:
        wait_for(f"a new leaf in {each}", lambda: verifies((each / "web/cert.pem").read_text(), {root}) or None)  # noqa: B023


def known_cas(directory):
    return (directory / "state/joined.json").read_text().count("BEGIN")


def files(directory):
    return {each.name: each.read_bytes() for each in directory.iterdir()}


@pytest.fixture(scope="module")
def single(tmp_path_factory):
    with servers(tmp_path_factory.mktemp("single"), keygen(), *free_ports(1), THREE[:1]) as cluster:
        yield started(cluster)


def reporting(node, name):
    """Return the services of which a host has reported."""
    (found,) = (each for each in node.get("/v1/acl/hosts", token=MANAGEMENT).json() if each.get("Name") == name)
    return {*found.get("Confirmed", ()), *found.get("Written", ())}


def test_two_agents_that_want_no_state_file_stay_two_holders(single, tmp_path):
    (none := tmp_path / "none").symlink_to("/dev/null")
    node, file = single.answering[0], invited(single, tmp_path / "join", "-service=twin", "-host-name=stateless")

    def agent(service):
        (place := tmp_path / f"agent-{service}").mkdir()
        flags = f"-join-file={file}", f"-state-dir={tmp_path}/state", f"-config-file={place}/workload.hcl"
        (place / "workload.hcl").write_text(f'state_file = "{none}"')
        return WorkloadAgent(place, *flags, "-self-reload", f"-service={service}", f"-out={tmp_path}/{service}")

    with agent("web"), agent("twin"):
        wait_for("the reports of both", lambda: reporting(node, "stateless") == {"web", "twin"} or None)

    assert [*tmp_path.glob("none*")] == [none]


def test_two_agents_with_one_state_directory_stay_two_holders_and_get_new_keys_after_a_join(single, tmp_path):
    def agent(service, join_file):
        (place := tmp_path / f"{join_file.stem}-{service}").mkdir()
        flags = f"-join-file={join_file}", f"-state-dir={tmp_path}/state", "-self-reload"
        return WorkloadAgent(place, *flags, f"-service={service}", f"-out={tmp_path}/{service}")

    def keys():
        return {(tmp_path / service / "key.pem").read_text() for service in ("web", "twin")}

    node, first = single.answering[0], invited(single, tmp_path / "first.join", "-service=twin", "-host-name=shared")
    with agent("web", first), agent("twin", first):
        wait_for("the reports of both", lambda: reporting(node, "shared") == {"web", "twin"} or None)
        former = keys()

    second = invited(single, tmp_path / "second.join", "-service=twin")
    with agent("twin", second), agent("web", second):
        wait_for("new keys", lambda: keys().isdisjoint(former) or None)


def test_hosts_follow_a_change_of_the_secret_and_a_restore_into_a_new_cluster(tmp_path, capsys):
    old, new, (port,) = keygen(), keygen(), free_ports(1)
    running, late, absent, with_file = (tmp_path / each for each in ("running", "late", "absent", "with-file"))
    ca_file, token, https = tmp_path / "ca.pem", tmp_path / "token", f"-http-addr=https://{THREE[1]}:{port}"
    token.write_text(MANAGEMENT)
    by_file = https, f"-ca-file={ca_file}", f"-token-file={token}"
    with servers(tmp_path / "first", old, port) as cluster:
        admin(started(cluster), "operator", "keyring", "https-ca", f"-out={ca_file}")
        for each in (running, late, absent):
            assert join(invited(cluster, each.with_suffix(".join")), each / "state")
        joined_at = int(time.time())  # servers compare a login with the arrival of a secret in whole seconds
        with host(running), host(with_file, *by_file) as following:
            wait_for("the next second", lambda: int(time.time()) > joined_at or None)
            roll(cluster, Load(cluster), old, new)
            roll(cluster, Load(cluster), new, old)
            with host(late):
                assert known_cas(late) == 2
            assert main(["operator", "keyring", "status", *by_file], {}) == 0  # with the CA of the old secret
            assert re.search("Replace every copy of the HTTPS CA.*\n.*the new CA: [123] of 3", capsys.readouterr().out)
            wait_for("the old key to be free", lambda: is_removable(cluster) or None)
            follows(cluster, running, with_file)
            roll(cluster, Load(cluster), new)

            follows(cluster, running, with_file)
            following.reload()  # its file has only the old CA
            wait_for("the reload", lambda: "reloaded" in following.log or None)
            wait_for("the old CA to be dropped", lambda: known_cas(running) == 1 or None)
            with pytest.raises(ClientError, match="has another CA than this host knows"):
                ask_for_roots(absent)
            assert join(invited(cluster, absent.with_suffix(".join")), absent / "state")
            admin(cluster, "snapshot", "save", str(tmp_path / "backup.snap"))
            cluster.close()

            with servers(tmp_path / "second", new, port) as restored:
                for node in restored:
                    node.extra.append(f"-restore={tmp_path}/backup.snap")
                started(restored)
                with host(late), host(absent):  # the join file of the late host still names the old CA
                    follows(restored, running, late, absent, with_file)
                    assert known_cas(late) == 1


def is_removable(cluster):
    keys = cluster.leader().get("/v1/operator/keyring", token=MANAGEMENT).json()["Keys"]
    return any(each["Removable"] for each in keys)


def ask_for_roots(directory):
    access = joining.joined_access(Access((), ClientSettings()), directory / "state")
    servers_of(access, authorities=Authorities(access.authorities)).roots()


def test_https_needs_neither_a_leader_nor_a_provider(tmp_path):
    secret, (port,) = keygen(), free_ports(1)
    client = Client(
        ClientSettings(f"https://{THREE[0]}:{port}", ca_pems=("".join(HttpsCA(Keyring([b64decode(secret)])).pems),))
    )
    with servers(tmp_path, secret, port) as cluster:
        cluster.start(cluster.nodes[0])
        cluster.wait_for_log("agent started")

        assert client.call("GET", "/v1/status/leader").json() == ""


def test_one_line_joins_a_host_which_restarts_without_the_file(single, tmp_path, capsys):
    admin(single, "acl", "join-token", "create", "-service=web")
    (tmp_path / "host.join").write_text(capsys.readouterr().out)
    admin(single, "operator", "keyring", "https-ca")
    assert read_join(tmp_path / "host.join").fingerprints == (fingerprint(capsys.readouterr().out),)

    with host(tmp_path / "host") as agent:
        (tmp_path / "host.join").unlink()
        agent.stop()
        assert "WARN" not in agent.log.upper()
        shutil.rmtree(tmp_path / "host/web")
        agent.start()
        follows(single, tmp_path / "host")

    state = tmp_path / "host/state"
    assert {each.stat().st_mode & 0o77 for each in (state, *state.iterdir())} == {0}
    # The agent may have been killed while it saved the new leaf.
    assert sorted(files(state).keys() - {f"state{DRAFT}"}) == ["host.key", "joined.json", "state"]


def test_a_new_agent_uses_the_token_of_its_join_and_logs_in_for_a_reload(single, tmp_path):
    def tokens():
        return {each["AccessorID"] for each in single.nodes[0].get("/v1/acl/tokens", token=MANAGEMENT).json()}

    invited(single, tmp_path / "host.join")
    before = tokens()
    with host(tmp_path / "host") as agent:
        assert (tmp_path / "host/web/cert.pem").exists()
        assert len(tokens() - before) == 1

        agent.reload()
        wait_for("the next token", lambda: len(tokens() - before) == 2 or None)


@contextmanager
def unchanged(state):
    before = files(state) if state.exists() else None
    yield
    assert (files(state) if state.exists() else None) == before


@pytest.mark.parametrize("has_joined", [False, True])
def test_a_bad_string_changes_nothing_and_a_foreign_server_gets_no_secret(single, tmp_path, has_joined):
    state, file = tmp_path / "state", tmp_path / "join"
    if has_joined:
        join(invited(single, file), state)
    join(invited(single, file), tmp_path / "other")
    used, good = read_join(file), read_join(invited(single, file))

    for text, fault in (
        (used.reveal(), "was used by another host, or deleted"),
        (good.reveal()[:-9], "was cut or changed"),
        (replace(good, expires_at=1700000000).reveal(), "expired at 2023-11-14T22:13:20Z"),
        (replace(good, fingerprints=("00" * 32,)).reveal(), "has another CA than the join string names"),
    ):
        file.write_text(text)
        with unchanged(state), pytest.raises(ClientError, match=fault):
            join(file, state)

    file.write_text(good.reveal())
    with unchanged(state), pytest.raises(ClientError, match="does not allow db,"):
        join(file, state, ("web", "db"))
    assert join(file, tmp_path / "third", ("web", "web-sidecar-proxy"))  # so no attempt above has sent it


@pytest.mark.parametrize("crash", ["before the answer", "between the files", "of a former release"])
def test_an_interrupted_join_succeeds_even_after_its_string_has_expired(single, tmp_path, crash):
    file, state = invited(single, tmp_path / "join"), tmp_path / "state"
    secret = read_join(file).secret.reveal()
    stored = new_key(state / "host.key", "" if crash == "of a former release" else secret, SystemEntropy())
    body = {"Proof": make_proof(stored.key, int(time.time())), "JoinToken": secret}
    assert single.nodes[0].request("POST", "/v1/acl/join", body).status == 200
    if crash != "before the answer":
        stored.file.rename(state / "host.key")
    file.write_text(replace(read_join(file), expires_at=1700000000).reveal())

    assert join(file, state)
    assert sorted(files(state)) == ["host.key", "joined.json"]


def test_two_processes_can_apply_one_string_at_the_same_time(single, tmp_path):
    file = invited(single, tmp_path / "host.join")
    with ThreadPoolExecutor() as pool:
        assert any(list(pool.map(lambda _: join(file, tmp_path / "host/state"), range(2))))

    with host(tmp_path / "host"):
        assert (tmp_path / "host/web/cert.pem").exists()


def test_a_clone_that_joins_keeps_no_key_of_the_original(single, tmp_path):
    first, clone = tmp_path / "first", tmp_path / "clone"
    original = read_join(invited(single, tmp_path / "first.join")).host
    with host(first):
        for each in ("state", "web"):
            shutil.copytree(first / each, clone / each, symlinks=True)
        copied = read_state(clone / "state/state").leaves["web"].key
        assert join(invited(single, tmp_path / "clone.join", "-service=db"), clone / "state")  # as ``install`` does

        assert joining.former_host(clone / "state").endswith(f"hosts delete -id={original}")
        with host(clone):
            wait_for("a new key", lambda: read_state(clone / "state/state").leaves["web"].key != copied or None)
            follows(single, first, clone)

    assert files(first / "state")["host.key"] != files(clone / "state")["host.key"]


def test_a_join_string_that_was_applied_once_is_never_tried_again(single, tmp_path):
    for name in "ab":
        assert join(invited(single, tmp_path / name), tmp_path / "state")

    assert join(tmp_path / "a", tmp_path / "state") is None


def test_a_host_that_is_far_behind_names_both_clocks_and_one_that_is_ahead_joins(single, tmp_path):
    behind, ahead = (Runtime(clock=ManualClock(datetime.now(UTC) + timedelta(hours=each))) for each in (-2, 2))

    with pytest.raises(ClocksDiffer, match=r"the clock of this host shows .* that of the server"):
        join(invited(single, tmp_path / "join"), tmp_path / "state", runtime=behind)
    assert join(tmp_path / "join", tmp_path / "state", runtime=ahead)


def test_a_damaged_state_is_refused_and_a_join_string_repairs_it(single, tmp_path):
    join(invited(single, tmp_path / "join"), tmp_path / "state")
    joined = tmp_path / "state/joined.json"
    joined.write_text(joined.read_text().replace("MII", "", 1))
    with pytest.raises(ClientError, match=r"joined\.json is damaged"):
        ask_for_roots(tmp_path)

    assert join(invited(single, tmp_path / "join"), tmp_path / "state")
    ask_for_roots(tmp_path)


def test_a_new_host_waits_for_its_servers(tmp_path):
    with ThreadPoolExecutor() as pool, servers(tmp_path / "ca", keygen(), *free_ports(1), THREE[:1]) as cluster:
        invited(started(cluster), tmp_path / "host.join")
        cluster.kill(*cluster)
        agent = host(tmp_path / "host")
        agent.log_file.touch()
        refused = pool.submit(wait_for, "a failed attempt", lambda: "cannot join yet" in agent.log or None)
        back = pool.submit(lambda: refused.result() and cluster.start())

        with agent:
            back.result()
            assert (tmp_path / "host/web/cert.pem").exists()
            assert "nonce" not in agent.log


def test_a_bad_string_ends_a_new_agent_but_not_one_that_has_joined(single, tmp_path):
    file, directory = tmp_path / "host.join", tmp_path / "host"
    join(invited(single, file), tmp_path / "other")
    used = file.read_text()

    done = run_cli(
        "workload", f"-join-file={file}", f"-state-dir={tmp_path}/new", "-service=web", f"-out={tmp_path}/web"
    )
    assert (done.returncode, "was used by another host" in done.stdout + done.stderr) == (1, True)
    assert not (tmp_path / "new").exists()

    invited(single, file)
    with host(directory) as agent:
        file.write_text(used)
        agent.reload()
        wait_for("the refusal", lambda: "ignored the join file" in agent.log or None)
        follows(single, directory)


def test_a_host_stays_with_its_trust_domain_and_own_certificates_need_their_ca(single, tmp_path, capsys):
    ca, state, file = WebCA(tmp_path), tmp_path / "state", tmp_path / "join"
    pair, (port,) = ca.issue("server"), free_ports(1)
    own = {"cert_file": str(pair.cert), "key_file": str(pair.key)}
    join(invited(single, file), state)
    with servers(tmp_path / "own", keygen(), port, THREE[:1], **own) as other:
        invited(started(other), file, f"-server=localhost:{port}")
        domain = other.nodes[0].get("/v1/connect/ca/roots").json()["TrustDomain"]

        own_ca = ca.file.read_text()
        for _ in range(2):
            admin(other, "operator", "keyring", "https-ca", f"-out={ca.file}")
        assert (ca.file.read_text().startswith(own_ca), ca.file.read_text().count("BEGIN")) == (True, 2)

        with unchanged(state), pytest.raises(ClientError, match="x509: unable to get local issuer"):
            join(file, state)
        with unchanged(state), pytest.raises(ClientError, match=f"is for the trust domain {domain}"):
            join(file, state, ca_file=ca.file)
        assert join(file, state, ca_file=ca.file, trust_domain=domain)

    assert json.loads((state / "joined.json").read_text())["servers"] == [f"https://localhost:{port}"]
    assert known_cas(tmp_path) == 0
    assert capsys.readouterr().err.count("give that CA in -ca-file") == 1


def test_a_join_warns_of_a_ca_file_with_a_foreign_ca(single, tmp_path, caplog):
    file, own, foreign = tmp_path / "join", tmp_path / "own.pem", WebCA(tmp_path).file
    admin(single, "operator", "keyring", "https-ca", f"-out={own}")

    assert join(invited(single, file), tmp_path / "first", ca_file=own)
    assert "does not name" not in caplog.text
    assert join(invited(single, file), tmp_path / "second", ca_file=foreign)
    assert f"{foreign} has a CA that the join string does not name" in caplog.text


def test_a_running_agent_repeats_a_join_that_found_no_server(tmp_path):
    with servers(tmp_path / "ca", keygen(), *free_ports(1), THREE[:1]) as cluster:
        former = read_join(invited(started(cluster), tmp_path / "host.join")).host
        with host(tmp_path / "host") as agent:
            invited(cluster, tmp_path / "host.join")
            admin(cluster, "acl", "host", "delete", f"-id={former}")
            cluster.kill(*cluster)
            agent.reload()
            wait_for("a failed attempt", lambda: "cannot join yet" in agent.log or None)
            started(cluster)

            wait_for("the join", lambda: f"hosts delete -id={former}" in agent.log or None)
            follows(cluster, tmp_path / "host")


def test_an_address_that_the_certificate_lacks_causes_a_warning(single, tmp_path, capsys):
    for name, warns in (("localhost", False), ("127.0.0.30", True)):
        invited(single, tmp_path / "join", f"-server={name}:8501")

        assert ("tls.names" in capsys.readouterr().err) is warns
