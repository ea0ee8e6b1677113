"""A server holds a wrong cluster secret, or a backup needs a former one."""

import json
import re
from functools import partial

import pytest

from caserver.common.environment import SystemEntropy
from caserver.server.keys.keyring import Keyring, decode_secret
from caserver.server.keys.sealed_values import Resealer, SnapshotKeys
from caserver.server.node.snapshot_checks import verify
from caserver.server.node.snapshot_resealing import resealed
from tests.releases.samples import BUILTIN
from tests.testkit.operator.obeying import STATUS, Hand, Operator, wrong
from tests.testkit.operator.real import real
from tests.testkit.operator.terminal import typed
from tests.testkit.processes.cluster import Cluster, keygen, wait_for
from tests.testkit.processes.secret_change import list_secrets

pytestmark = pytest.mark.slow
OWN_CLUSTER = "only if no server of another cluster has that address"
EVIDENCE = "answers, but not with the cluster_secret of"


def secret_of(node):
    return json.loads(node.config_file.read_text())["cluster_secret"]


def fault_with(words, node, code):
    """Wait until `ready` of the server has these words in the reason of a code, and return that reason."""

    def probe():
        reply = node.try_get("/v1/status/ready")
        faults = json.loads(reply.body)["Degraded"] if reply else ()
        return next((each["Reason"] for each in faults if each["Code"] == code and words in each["Reason"]), None)

    return wait_for(f"{code} with {words!r}", probe)


def correct(cluster, node, secret):
    """Restart a server with this secret, and obey its refusal."""
    cluster.kill(node)
    list_secrets(node, secret)
    cluster.start(node)
    assert node.exit_code() == 1
    refusal = [line for line in node.log.splitlines() if "cannot run" in line][-1]
    advice = re.search(r"move the files out of data_dir,? and start (?:it )?(with|without) -rejoin", refusal)
    node.wipe()
    node.extra = ["-rejoin"] if advice[1] == "with" else []
    cluster.start(node)
    cluster.wait_ready(node)  # until it has connected, the others rightly call it down


def test_a_new_cluster_with_one_wrong_secret(tmp_path):
    with Cluster(tmp_path, ("ca1", "ca2", "ca3")) as cluster:
        ca1, _, ca3 = cluster
        list_secrets(ca3, keygen())
        cluster.start()

        # The advice has this form only when both connections between ca1 and ca2 are open.
        advice = "copy the cluster_secret of ca1 to ca3 as the first secret, keep the present"
        reason = fault_with(f"missing: ca3 (it {EVIDENCE} ca1); {OWN_CLUSTER}, {advice}", ca1, "NotFounded")
        assert "without -rejoin" not in reason
        assert "copy" not in fault_with("compare cluster_secret on ca1, ca2 and ca3", ca3, "NotFounded")

        cluster.kill(ca3)
        assert EVIDENCE not in fault_with("start ca3 without -rejoin", ca1, "NotFounded")

        correct(cluster, ca3, secret_of(ca1))
        cluster.wait_ready()


async def test_a_replaced_server_with_a_wrong_secret(tmp_path):
    with real(tmp_path) as place:
        cluster, leader = place.cluster, place.cluster.leader()
        (odd,) = (node for node in cluster if node not in (leader, place.terminal))
        place.lose(odd)
        list_secrets(odd, keygen())
        odd.extra = ["-rejoin"]
        place.start(odd)
        fault_with(f"copy the cluster_secret of {leader.name} to {odd.name}", leader, "ServerUnreachable")
        assert "lost-majority" not in fault_with("compare cluster_secret on ca1, ca2 and ca3", odd, "NoLeader")
        place.terminal = leader
        copy = Hand(
            rf"copy the cluster_secret of {leader.name} to {odd.name}",
            partial(correct, cluster, odd, secret_of(leader)),
        )

        await Operator(place, copy, wrong(r"\bstart ca"), facts=[OWN_CLUSTER]).repair(STATUS)


def test_a_server_that_puts_a_new_secret_first_too_early_does_not_call_the_others_down(tmp_path):
    with real(tmp_path) as place:
        odd = place.cluster.followers()[0]
        others = " and ".join(node.name for node in place.cluster if node is not odd)
        list_secrets(odd, keygen(), secret_of(odd))
        place.restart(odd)

        reason = fault_with(f"each of {others} answers, but closes the connections of {odd.name}", odd, "NoLeader")

        assert "each must list the first secret of the other" in reason
        assert ("start ca" in reason, "lost-majority" in reason) == (False, False)


class Terminal:
    """A place without servers."""

    patience = 0.0

    async def type(self, words):
        return typed(words, {})

    async def wait(self, _seconds):
        pass

    def broken_calls(self):
        return set()


def backup_during_a_change(sample, new):
    """Return a backup that the new secret has sealed, while the state still needs the former one."""
    former, both = (Keyring([*map(decode_secret, each)]) for each in ([sample.secret], [new, sample.secret]))
    snapshot = verify((sample.path / "backup.snap").read_bytes(), SnapshotKeys(former))
    return resealed(snapshot, Resealer(former), SnapshotKeys(both), SystemEntropy())


@pytest.mark.parametrize("kept_in", ["a safe place", "former.secrets"])
@pytest.mark.parametrize("saved", ["before", "during"])
async def test_init_restores_a_backup_of_a_former_secret(tmp_path, monkeypatch, saved, kept_in):
    monkeypatch.chdir(tmp_path)
    sample = BUILTIN[-1]
    assert not typed(["init", "-out=lost", "ca1=127.0.0.1"], {}).code
    files = {"old.snap": (sample.path / "backup.snap").read_bytes()}
    if saved == "during":
        files["old.snap"] = backup_during_a_change(sample, (tmp_path / "lost/ca1/cluster_secret").read_text().strip())
    files["lost/former.secrets" if kept_in == "former.secrets" else "copy"] = sample.secret.encode()
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)
    line = "caserver init -restore=old.snap -config-dir=lost/ca1 -out=new ca1=127.0.0.1"
    key = Keyring([decode_secret(sample.secret)]).key_ids[0]

    def with_flag(advice):
        path = re.search(r"-former-secrets=(\S+)", advice)[1].rstrip(".")
        return line.replace(" -out", f" -former-secrets={'copy' if path == 'FILE' else path} -out")

    words = rf"write the secret of key {key}.* into a file" if kept_in == "a safe place" else r"with .*/former\.secrets"
    await Operator(Terminal(), Hand(words, with_flag), untrue=["every server, reload", "FOLDER"]).achieve(line)


def test_a_server_restores_a_backup_of_another_secret(tmp_path):
    sample = BUILTIN[-1]
    with Cluster(tmp_path, ("ca1",), grows=True) as cluster:
        (node,) = cluster
        node.extra = [f"-restore={sample.path / 'backup.snap'}"]
        cluster.start()
        assert node.exit_code() == 1
        assert "after the current one on every server, and start them again" in node.log

        list_secrets(node, secret_of(node), sample.secret)
        cluster.start()
        cluster.wait_for_log("restored a snapshot into a new cluster", node)
