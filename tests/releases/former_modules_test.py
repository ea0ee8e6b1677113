"""A program that uses the public modules of a former release works."""

import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

from caserver.client import ClientError, Secret
from caserver.client.handover import LATE_STEP, STEP, with_lost_roots
from caserver.client.leaf import Identities, TrustBundle, read_leaf
from caserver.client.login import AuthMethodLogin, HostLogin, Login, host_key
from caserver.client.renewal import Renewals
from caserver.client.servers import Servers
from caserver.client.trust import Root, Shown, fingerprint, followed
from caserver.common.holder_times import PAUSE
from caserver.pki import diagnosis
from caserver.pki.certificates import describe
from tests.releases import interface
from tests.testkit.builders.mesh import LEAF_KEY, NOW, TRUST_DOMAIN, leaf, order, root
from tests.testkit.client.logins import Cluster
from tests.testkit.doubles.fakes import ManualClock, SeededEntropy
from tests.testkit.keys import key_pem

TIME, HOUR = NOW.timestamp(), 3600
OLD, NEW = root("ec-256"), root("ec-384")
WEB = read_leaf(leaf(OLD, "ec-256", order("web", hours=72)), Secret(key_pem(LEAF_KEY)))


def shown(*pems, index=9, withdrawn=(), restored=0, origin="1", time=TIME):
    roots = tuple(Root("id", each, None, describe(each).signing_key_id, each == pems[-1], 3, index) for each in pems)
    return Shown(TRUST_DOMAIN, roots, index, origin, withdrawn, restored, time)


OLD_DER, NEW_DER = (each.der for each in shown(OLD, NEW).roots)


def resolved(name):
    module, _, key = name.rpartition(".")
    return getattr(import_module(module), key)


def test_every_name_and_signature_is_still_there():
    listed = interface.read(Path(__file__).with_name("former_modules.txt"))
    names = {".".join(each.split()[1].split(".")[:4]) for each in listed}

    assert interface.broken(listed, {line for name in names for line in interface.python(name, resolved(name))}) == []


def test_a_public_module_gives_the_classes_that_it_had():
    """The file has each module of ``caserver.client`` and ``caserver.errors`` in 0.3.0 and 0.4.0, with its classes."""
    for path, *classes in map(str.split, Path(__file__).with_name("former_classes.txt").read_text().splitlines()):
        module = import_module(path)

        assert [name for name in classes if not isinstance(getattr(module, name, None), type)] == [], path
        assert sys.modules[module.__name__] is module, f"{path} was loaded twice"


def test_a_public_module_gives_the_functions_and_constants_that_have_moved():
    from caserver.client import holder_health, join_file, join_string
    from caserver.client.model import answer

    assert holder_health.AGENT_PAUSE == PAUSE
    assert (join_string.read_join, answer.read_shown) == (join_file.read_join, answer.read_roots)


@pytest.mark.parametrize("path", ["caserver.client.nothing", "caserver.age", "caserver.agent.nothing"])
def test_a_path_that_never_existed_is_missing(path):
    with pytest.raises(ModuleNotFoundError):
        import_module(path)


@pytest.mark.quick(cases=2)
@pytest.mark.parametrize(
    "path",
    [
        "caserver.agent.check_process",  # 0.2.0 and 0.3.0
        "caserver.providers.pkcs11.module",  # 0.3.0
        "caserver.server.daemon.check_process",
        "caserver.server.providers.pkcs11.module",
    ],
)
def test_a_running_server_of_a_former_release_can_start_its_child(path):
    child = subprocess.run([sys.executable, "-P", "-m", path], input=b"", capture_output=True, check=False)

    assert (child.returncode, child.stderr) == (0, b"")


def test_trust_follows_its_ca_and_refuses_a_withdrawn_root():
    first = followed(None, shown(OLD))
    trust = followed(first, shown(NEW, index=12, withdrawn=(fingerprint(OLD_DER)[:8],)))
    backup, foreign = shown(OLD, index=5, restored=5), shown(NEW, origin="2")

    assert (trust.roots, trust.has_dropped(OLD_DER)) == ({fingerprint(NEW_DER)}, True)
    assert (first.is_same_ca(shown(NEW)), first.is_same_ca(foreign)) == (True, False)
    assert (trust.is_restored(backup), trust.is_restored(shown(NEW, index=12))) == (True, False)
    assert (trust.forgotten_at(backup), first.forgotten_at(backup)) == (TIME, 0)
    with pytest.raises(ClientError, match="has removed"):
        followed(trust, backup)
    with pytest.raises(ClientError, match="another CA"):
        followed(first, foreign)


@pytest.mark.parametrize(("is_late", "wait"), [(False, STEP), (True, LATE_STEP)])
def test_a_lost_root_is_handed_over(is_late, wait):
    def after(held, time):
        answer = shown(NEW, index=5, restored=5, time=time)
        trust = followed(held.trust, answer)
        assert trust.roots == {fingerprint(NEW_DER)}
        bundle, trust = with_lost_roots(held, answer, trust, window=10, is_late=is_late)
        return Identities(bundle=bundle, trust=trust)

    held = after(Identities(bundle=TrustBundle(TRUST_DOMAIN, (OLD_DER,)), trust=followed(None, shown(OLD))), TIME)

    assert held.trust.handover.move_at == TIME + wait
    assert after(held, TIME + 2 * STEP + 9).bundle.roots == (NEW_DER, OLD_DER)
    assert after(held, TIME + 2 * STEP + 10).bundle.roots == (NEW_DER,)


def test_renewals_are_planned():
    renewals = Renewals(["web", "db"], SeededEntropy())
    renewals.received(WEB, TIME)
    assert (renewals.services, renewals.due(TIME, 9)) == ({"web", "db"}, ["db"])
    renewals.failed("db", TIME, 50 * HOUR)
    assert TIME + 32 * HOUR < renewals.next_due() < TIME + 40 * HOUR
    renewals.follow([WEB], diagnosis.TrustBundle(TRUST_DOMAIN, shown(OLD, NEW).roots), (), 30, TIME)
    assert TIME < renewals.next_due() < TIME + 30
    renewals.postpone([WEB], TIME + 60, 0)
    assert renewals.next_due() == TIME + 60


@pytest.mark.parametrize("base", [object, HostLogin])
def test_a_request_of_the_program_logs_in(base):
    class Own(base):
        path = "/own"

        def __init__(self):
            pass

        def members(self):
            return {"Name": "web"}

    cluster = Cluster()

    assert Login(cluster.call, Own()).token().reveal() == "t1"
    assert cluster.asked == [("POST", "/own", {"Name": "web"})]


def test_a_host_logs_in_at_the_path_of_its_subclass(tmp_path):
    class Own(HostLogin):
        path = "/own"

    cluster = Cluster()
    Login(cluster.call, Own(None, tmp_path / "key")).token()

    assert [path for _, path, _ in cluster.asked] == ["/own"]


def test_the_logins_name_their_members(tmp_path):
    (token := tmp_path / "token").write_text("secret\n")
    host = HostLogin(token, tmp_path / "new/key", clock=ManualClock())
    first, key = host.members(), host_key(tmp_path / "new/key", SeededEntropy(5))

    assert AuthMethodLogin("m1", token).members() == {"AuthMethod": "m1", "BearerToken": "secret"}
    assert first["JoinToken"] == "secret"
    assert first["Proof"].rpartition(".")[0] != host.members()["Proof"].rpartition(".")[0]
    assert key.private_numbers() == host_key(tmp_path / "new/key", SeededEntropy(6)).private_numbers()


def test_a_refusal_can_be_noted_as_a_text():
    noted = []

    class Own(Servers):
        def __init__(self):
            pass

        def forbidden(self, permission, name):
            noted.append((permission, name))

    Own().note_refusal("Permission denied: anonymous token lacks permission 'service:write' on \"web\"")
    Own().note_refusal("ACL not found")

    assert noted == [("service:write", "web")]
