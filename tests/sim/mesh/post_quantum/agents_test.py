"""Real agents and servers on virtual time: faults during a trial, and with ML-DSA leaves."""

import shutil
from functools import partial

from cryptography.hazmat.primitives.serialization import pkcs12

from tests.sim.mesh import changes
from tests.sim.mesh.clocks import DAY
from tests.sim.mesh.plan import Episode
from tests.sim.mesh.pods import scene
from tests.sim.mesh.post_quantum.operator import CONFIGURATION
from tests.sim.mesh.post_quantum.plan import MLDSAPlan
from tests.sim.mesh.post_quantum.services import Library, has_mldsa, key_type
from tests.sim.mesh.post_quantum.world import MLDSAWorld
from tests.sim.mesh.threads import block, in_thread
from tests.sim.mesh.verifiers import by_both, from_pem
from tests.sim.mesh.world import simulate

ROOT = {"PrivateKeyType": "mldsa", "PrivateKeyBits": 44}
LEAVES = {"LeafKeyType": "mldsa-44"}


class Scene(MLDSAWorld):
    """Its one episode is a story about host ``a``, which must leave a healthy mesh with the granted keys."""

    def _disturb(self, episode):
        self.witness.is_calm, self.host = False, self.hosts[0]
        self.wait(10)
        episode.change(self)

    def _recover(self):
        self.wait(65)  # until agents hear of a grant, and its window
        self.check("recovered", self.witness.damage())

    def wait(self, seconds):
        self._wait(seconds)

    def until(self, is_true):
        end = self.loop.time() + 90
        while not is_true():
            assert self.loop.time() < end, "".join(self.trace[-15:])
            self.wait(0.01)

    def key(self, service="web"):
        return key_type(self.host.in_files(service).chain[0])

    def lines(self, text, since=0):
        return sum(text in each for each in self.trace[since:])

    def to_mldsa(self):
        self.operator.configure(**ROOT, **LEAVES)
        self.wait(45)
        assert self.key() == "mldsa-44"

    def trial(self, meanwhile=lambda: None):
        """Return the reasons of the refusing and the unchecked services."""
        follower = next(each.name for each in self.cluster.linked if each is not self.cluster.leader)
        call = partial(self.operator.call, "PATCH", CONFIGURATION, {"Config": ROOT}, at=follower, plan="true")
        asking = self.loop.create_task(in_thread(call))
        self.until(lambda: self.cluster.machine.state.trial or asking.done())
        meanwhile()
        found = block(asking).json()["Trial"]
        return {each["Service"]: each["Reason"] for each in (*found["Refusing"], *found["Unchecked"])}


def play(story, **settings):
    report = simulate(MLDSAPlan(1, [Episode(change=story)], **settings), kind=Scene)
    if report.violation:
        raise AssertionError("".join(report.trace[-25:]))


def restart(world):
    world.host.kill()
    world.host.start()


def reload_with_other_settings(world):
    world.host.programs["web"].further = {"key_mode": "0640"}
    world.host.reload()


def lose_answers(world):
    """The agent hears of the trial, and then fails to get its chains for some seconds."""
    since = len(world.trace)
    world.until(lambda: world.lines(" a -> ", since))
    world.host.uplink.loss = 1.0
    world.wait(8)
    world.host.uplink.loss = 0.0


def restart_leader(world):
    (leader := world.cluster.leader).kill()
    leader.start()


def change_leader(world):
    world.cluster.hand_over()


def test_each_fault_during_a_trial_ends_in_a_verdict():
    def story(world):
        for fault in (restart, reload_with_other_settings, lose_answers, restart_leader, change_leader):
            found = world.trial(partial(fault, world))

            assert (found["web"], "db" in found) == ("the program refuses the chain", False), fault
            world.wait(35)

    play(story, libraries={"web": Library.OLD})


def test_a_host_that_cannot_write_or_reload_still_tries_its_programs():
    def story(world):
        world.host.is_full = world.hosts[1].programs["db"].fails = True
        changes.rotate(world)
        world.wait(45)
        found = world.trial()
        world.host.is_full = world.hosts[1].programs["db"].fails = False

        assert found["web"] == found["db"] == "the program refuses the chain"

    play(story, libraries=dict.fromkeys(("web", "db"), Library.BOASTING))


def test_mldsa_leaves_outlast_a_restart_without_servers_a_wrong_clock_and_a_revocation():
    def story(world):
        world.to_mldsa()
        held, host = world.host.in_files("web"), world.host
        host.uplink.is_cut = True
        host.kill()
        shutil.rmtree(host.disk / "run")
        host.start()
        world.wait(2)
        assert host.in_files("web") == host.at_socket("web") == held
        host.uplink.is_cut, since = False, len(world.trace)
        for error in (10 * DAY, -10 * DAY, 0):
            host.clock.set(error)
            world.wait(20)
        assert (host.in_files("web"), world.lines("/ca/sign", since)) == (held, 0)
        changes.revoke_service_without_force(world)
        assert (world.counts["revoke without -force succeeds"], world.key()) == (1, "mldsa-44")

    play(story)


def test_a_keystore_that_a_reload_adds_gets_a_classical_key_until_it_is_removed():
    def story(world):
        world.to_mldsa()
        host, since = world.host, len(world.trace)
        (host.disk / "password").write_text("changeit")
        host.programs["web"].further = {"pkcs12_password_file": f"{host.disk}/password"}
        host.reload()
        world.wait(2)
        store = pkcs12.load_pkcs12((host.disk / "run/web/keystore.p12").read_bytes(), b"changeit")
        assert store.cert.certificate == host.in_files("web").chain[0].parsed
        assert (world.key(), world.key("api"), host.healthy()) == ("", "mldsa-44", ["web", "api"])
        world.operator.call("PUT", "/v1/connect/ca/renew", service="web")
        world.wait(65)
        assert (world.lines("web gets P-256 keys, because its keystore", since), world.lines("/ca/sign", since)) == (
            1,
            2,
        )
        host.programs["web"].further = {}
        host.reload()

    play(story)


def test_pods_keep_their_classical_keys_below_an_mldsa_root():
    def story(world):
        former = world.running()
        plan = world.operator.call(
            "PATCH", CONFIGURATION, {"Config": ROOT | LEAVES}, **{"allow-unchecked": "true"}
        ).json()
        world.until(lambda: any(map(key_type, world.bundle)), 10)
        pod = world.create()
        world.until(lambda: pod.runs, 150)
        chain = from_pem(pod.chain)

        assert "web" in [each["Service"] for each in plan["Trial"]["Unchecked"]]
        assert (has_mldsa(chain), key_type(chain[0]), former.runs) == (True, "", True)
        assert (by_both(chain, world.bundle, world.loop.wall), world.ready) == ("", [True, True])

    scene.play(story)
