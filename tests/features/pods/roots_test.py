"""The signers keep the bundle current, and stay with their CA."""

import msgspec
import pytest

from caserver.client.leaf import Leaf
from caserver.common.pod_times import PROJECTION, REFRESH_DELAY
from caserver.common.text.fields import Secret
from caserver.host.signer.objects import Bundle
from caserver.host.signer.published import read_published
from caserver.server.keys.https_ca import HttpsCA
from tests.sim.mesh import changes
from tests.sim.mesh.clocks import HOUR
from tests.sim.mesh.cluster import KEYRING
from tests.sim.mesh.pods import faults
from tests.sim.mesh.pods.scene import play
from tests.sim.mesh.verifiers import by_both, from_pem


def rejections(scene):
    pods = scene.kubelets.running
    found = (by_both(from_pem(one.chain), from_pem(other.roots), scene.loop.wall) for one in pods for other in pods)
    return [each for each in found if each]


def withdraw_at_once(scene):
    """Return the withdrawn root, and a backup from before."""
    scene.operator.back_up()
    (root,) = scene.bundle
    changes.withdraw_at_once(scene)
    scene.until(lambda: root not in scene.bundle, 2)
    return root, scene.operator.backups[-1].snapshot


def test_a_cross_signed_leaf_is_not_held_back():
    def story(scene):
        scene.running()
        changes.rotate(scene)
        scene.running()

        assert rejections(scene) == []

    play(story)


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("change", [changes.rotate_without_cross_signing, lambda scene: scene.operator.distrust()])
def test_a_leaf_is_held_back_until_running_pods_have_its_root(change, restarts):
    def story(scene):
        for _ in range(8):
            scene.running()
        change(scene)
        scene.wait(1)
        for each in scene.signers if restarts else ():
            each.restart()
        pod = scene.create()

        assert scene.until(lambda: pod.runs, PROJECTION + 3) > 90
        assert rejections(scene) == []
        assert ["get the new root first" in each for each in scene.events_of(pod)] == [True]

    play(story)


@pytest.mark.slow
@pytest.mark.parametrize("restore", [changes.restore, changes.restore_into_new_cluster])
def test_a_root_that_a_restore_has_lost_stays_until_pods_have_renewed(restore):
    def story(scene):
        scene.operator.back_up()
        changes.rotate_without_cross_signing(scene)
        scene.wait(PROJECTION)
        pods = [scene.running() for _ in range(5)]
        restore(scene)
        scene.wait(15)
        for each in scene.signers:
            each.restart()
        scene.follow_kubelets(HOUR + REFRESH_DELAY + PROJECTION, lambda: rejections(scene))
        assert rejections(scene) == []
        scene.wait(90)

        assert scene.bundle == scene.witness.roots
        assert all(not by_both(from_pem(each.chain), scene.witness.roots, scene.loop.wall) for each in pods)

    play(story)


@pytest.mark.slow
def test_a_leaf_is_held_back_also_by_a_signer_whose_time_is_a_second_behind():
    def story(scene):
        changes.rotate_without_cross_signing(scene)
        scene.wait(1)
        (stored,), pod = scene.api.bundles.values(), scene.create()
        published = read_published(msgspec.convert(stored, Bundle))
        scene.until(lambda: pod.runs, PROJECTION + 3)
        (first,), (added_at,) = from_pem(pod.chain), published.memory.added.values()
        uri = f"spiffe://{published.bundle.trust_domain}/ns/default/dc/dc1/svc/web"
        leaf = Leaf("web", uri, (bytes(first),), Secret(""), int(first.begins), int(first.ends))

        assert published.waits_for(leaf, added_at - 1) == PROJECTION + 1

    play(story)


@pytest.mark.slow
def test_a_server_with_a_wrong_clock_does_not_end_the_wait_for_a_root():
    def story(scene):
        changes.rotate_without_cross_signing(scene)
        scene.wait(1)
        for error in (600, 0):
            for each in scene.cluster.servers.values():
                each.clock.set(error)
            for each in scene.signers:
                each.restart()
            scene.wait(0.5)
        pod = scene.create()

        assert scene.until(lambda: pod.runs, PROJECTION + 3) > 90

    play(story)


@pytest.mark.slow
@pytest.mark.parametrize("outage", ["no signer", "Kubernetes refuses leaves"])
def test_a_lost_root_stays_longer_while_pods_cannot_renew(outage):
    def story(scene):
        scene.operator.back_up()
        changes.rotate_without_cross_signing(scene)
        scene.wait(PROJECTION)
        for _ in range(5):
            scene.running()
        changes.restore_into_new_cluster(scene)
        scene.wait(15)
        for each in scene.signers:
            each.link.refusals = {"PUT .*/status": 503}
            if outage == "no signer":
                each.kill()
        scene.loop.skip(HOUR + REFRESH_DELAY)
        scene.wait(200)
        for each in scene.signers:
            each.link.refusals = {}
            each.start()
        scene.until(lambda: rejections(scene) or len(scene.bundle) == 1, 200)

        assert all(not by_both(from_pem(each.chain), scene.bundle, scene.loop.wall) for each in scene.kubelets.running)

    play(story)


@pytest.mark.slow
def test_a_stale_signer_does_not_bring_a_withdrawn_root_back():
    def story(scene):
        stale, other = scene.signers
        stale.link.is_cut = stale.uplink.is_cut = True
        root, backup = withdraw_at_once(scene)
        other.kill()
        scene.cluster.begin_anew(backup)
        stale.link.is_cut = stale.uplink.is_cut = False
        pod = scene.create()
        scene.wait(120)

        assert root not in scene.bundle
        assert not pod.runs
        assert "distrust and withdraw that root again" in stale.signer.problems["roots"]

    play(story)


@pytest.mark.slow
@pytest.mark.parametrize("is_deleted", [True, False])
def test_running_signers_remember_a_withdrawal_that_bundle_and_servers_have_lost(is_deleted):
    def story(scene):
        (older,) = scene.api.bundles.values()
        root, backup = withdraw_at_once(scene)
        scene.wait(5)
        scene.api.bundles.clear() if is_deleted else scene.api.store_bundle(older)
        scene.cluster.begin_anew(backup)
        scene.wait(60)

        assert root not in scene.bundle
        assert all("distrust and withdraw" in each.signer.problems["roots"] for each in scene.signers)

    play(story)


@pytest.mark.slow
def test_an_older_bundle_loses_its_withdrawn_root_again():
    def story(scene):
        (older,) = scene.api.bundles.values()
        withdraw_at_once(scene)
        scene.api.store_bundle(older)
        for each in scene.signers:
            each.restart()

        scene.until(lambda: scene.bundle == scene.witness.roots, 2)

    play(story)


@pytest.mark.slow
@pytest.mark.parametrize("edit", ["deleted", "a further root", "only another root", "no annotation"])
def test_a_changed_bundle_is_repaired_within_half_a_minute(edit):
    def story(scene):
        (bundle,), foreign = scene.api.bundles.values(), HttpsCA(KEYRING).pems[0]
        roots = foreign if edit == "only another root" else bundle["spec"]["trustBundle"] + foreign
        metadata = (
            bundle["metadata"] | {"labels": {"team": "a"}} | ({"annotations": {}} if edit == "no annotation" else {})
        )
        scene.api.store_bundle(bundle | {"metadata": metadata, "spec": bundle["spec"] | {"trustBundle": roots}})
        if edit == "deleted":
            scene.api.bundles.clear()
        scene.until(lambda: scene.bundle == scene.witness.roots, 30)

        (repaired,) = scene.api.bundles.values()
        assert repaired["metadata"].get("labels") == (None if edit == "deleted" else {"team": "a"})
        assert scene.running()

    play(story)


@pytest.mark.slow
def test_signers_refuse_another_ca_also_after_a_restart():
    def story(scene):
        roots, steps = scene.bundle, faults.foreign_servers(scene)
        next(steps)
        for each in scene.signers:
            each.uplink.other = scene.signers[0].uplink.other or scene.signers[1].uplink.other
        scene.signers[0].restart()
        pod = scene.create()
        scene.wait(60)

        assert (scene.bundle, pod.runs, pod.denial) == (roots, False, {})
        assert all("restore a backup" in each.signer.problems["roots"] for each in scene.signers)
        for each in scene.signers:
            each.uplink.other = None
        scene.until(lambda: pod.runs, 15)

    play(story)
