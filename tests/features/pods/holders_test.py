"""A pod counts as moved only when it has its leaf, and as gone only when it is."""

import pytest

from tests.sim.mesh import changes
from tests.sim.mesh.pods.scene import play


def behind(scene):
    found = scene.operator.call("GET", "/v1/connect/ca/leaves", root="former").json()
    return sum(service["HoldersBehind"] for service in found["Leaves"])


@pytest.mark.slow
@pytest.mark.parametrize("is_killed", [False, True])
def test_a_pod_is_behind_until_its_leaf_is_delivered(is_killed):
    def story(scene):
        pod = scene.running()
        old = pod.chain
        changes.rotate(scene)
        for each in scene.signers:
            each.link.refusals = {"PUT .*/status": 500}
        before, pod.ask_at = len(scene.receipts()), 0
        scene.until(lambda: len(scene.receipts()) > before, 5)
        for each in scene.signers if is_killed else ():
            each.kill()
        scene.wait(130)

        assert (pod.chain, behind(scene)) == (old, 1)
        assert len(scene.receipts()) <= before + 6  # each signer keeps a leaf for a minute
        for each in scene.signers:
            each.link.refusals = {}
            each.start()
        scene.until(lambda: not behind(scene), 140)
        assert pod.chain != old

    play(story)


def test_a_leaf_from_before_a_long_outage_is_not_sent():
    def story(scene):
        link = scene.signers[0].link
        scene.signers[1].kill()
        link.refusals, pod = {"PUT .*/status": 500}, scene.create()
        scene.until(scene.receipts, 5)
        scene.wait(0.5)
        link.refusals = {"GET .*/clustertrustbundles/.*": 500}
        scene.wait(300)
        link.refusals = {}

        scene.until(lambda: pod.runs, 10)
        assert not any("clocks" in each for each in scene.events_of(pod))

    play(story)


@pytest.mark.slow
def test_each_pod_that_is_held_back_learns_why_and_costs_no_leaf():
    def story(scene):
        scene.running()
        scene.signers[1].kill()
        scene.operator.distrust()
        scene.wait(3)
        pods = [scene.create()]
        scene.wait(3)
        before = len(scene.receipts())
        pods.append(scene.create())
        scene.wait(3)

        assert ["new root first" in "".join(scene.events_of(each)) for each in pods] == [True, True]
        assert len(scene.receipts()) == before
        scene.until(lambda: all(each.runs for each in pods), 100)

    play(story)


@pytest.mark.slow
def test_a_new_signer_reports_a_leaf_that_its_predecessor_has_written():
    def story(scene):
        scene.api.listeners.append(lambda kind, _: kind == "MODIFIED" and [each.kill() for each in scene.signers])
        scene.running()
        scene.wait(5)
        assert scene.held() == 0

        scene.signers[0].start()

        scene.until(lambda: scene.held() == 1, 10)

    play(story)


@pytest.mark.slow
def test_pods_whose_answers_fail_do_not_starve_others():
    def story(scene):
        scene.operator.call("PATCH", "/v1/connect/ca/configuration", {"Config": {"CSRMaxPerSecond": 2}})
        for each in scene.signers:
            each.link.refusals = {"PUT .*/batch/.*/status": 422}
        for _ in range(30):
            scene.create("batch/report")
        scene.wait(40)

        good = [scene.create() for _ in range(10)]

        scene.until(lambda: all(each.runs for each in good), 12)

    play(story)


def test_a_request_of_a_former_pod_with_the_same_name_gets_no_leaf():
    def story(scene):
        pod = scene.create()
        stored = scene.api.pods[pod.namespace, pod.name]
        scene.api.pods[pod.namespace, pod.name] = stored | {"metadata": stored["metadata"] | {"uid": "ff"}}
        scene.wait(10)

        assert scene.receipts() == []

    play(story)


@pytest.mark.slow
def test_the_signer_of_a_copy_with_another_name_releases_no_pod():
    def story(scene):
        pod, copy = scene.running(), scene.signers[0]
        for each in scene.signers:
            each.kill()
        stored, copy.cluster_name = scene.api.pods.pop((pod.namespace, pod.name)), "copy"  # the copy lacks the pod
        copy.start()
        scene.wait(10)
        scene.api.pods[pod.namespace, pod.name] = stored

        assert scene.operator.held_pods() == {pod.uid}

    play(story)
