"""The signer survives broken watches, and is ready only while its watch works."""

import pytest

from tests.sim.mesh.pods.scene import play


def readiness(scene, seconds):
    """Return each value that the readiness of a signer has for some time."""
    seen = set()
    for _ in range(2 * seconds):
        seen.update(scene.ready)
        scene.wait(0.5)
    return seen


def test_a_signer_stays_ready_from_one_watch_to_the_next():
    def story(scene):
        assert readiness(scene, 200) == {True}
        assert scene.running()

    play(story)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "value", "notice"), [("refusals", {"WATCH": 504}, 1), ("is_silent", True, 76), ("is_cut", True, 76)]
)
def test_a_signer_is_not_ready_while_its_watch_fails(name, value, notice):
    def story(scene):
        former = getattr(scene.signers[0].link, name)
        for each in scene.signers:
            setattr(each.link, name, value)
        scene.api.break_watches()
        pod = scene.create()
        scene.wait(notice)
        assert readiness(scene, 100) == {False}
        assert pod.runs == (name != "is_cut")  # a list has shown its request
        for each in scene.signers:
            setattr(each.link, name, former)

        scene.until(lambda: pod.runs and all(scene.ready), 30)

    play(story)


@pytest.mark.slow
def test_a_new_signer_is_not_ready_with_a_silent_watch():
    def story(scene):
        for each in scene.signers:
            each.link.is_silent = True
            each.restart()

        assert readiness(scene, 100) == {False}

    play(story)


@pytest.mark.slow
def test_a_signer_lists_the_requests_again_after_a_410():
    def story(scene):
        scene.api.compact()
        for each in scene.api.watches:
            each.put_nowait(scene.api.bookmark() | {"object": {"metadata": {"resourceVersion": "1"}}})
            each.put_nowait(None)
        pods = [scene.create() for _ in range(5)]

        assert readiness(scene, 5) == {True}
        assert (scene.api.answers["WATCH", 410], all(each.runs for each in pods)) == (2, True)

    play(story)
