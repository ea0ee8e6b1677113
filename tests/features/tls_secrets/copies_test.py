"""A revocation never succeeds over a pod that cannot load its Secret, and says which pods the signer cannot see."""

from dataclasses import replace

import pytest

from caserver.cli.ca.holder_commands import _list_text
from tests.sim.mesh.tls_secrets.kubernetes import Pod, key_of
from tests.sim.mesh.tls_secrets.world import play

pytestmark = pytest.mark.slow

WEB = "shop/web-tls"
CHECKED = {WEB: {"service": "web", "check": "web:443"}}
UNCHECKED = {WEB: {"service": "web"}}
QUICK = Pod("shop/web", WEB, "web", sync=(1, 3))
SUB_PATH = Pod("shop/old", WEB, sync=None)
KEYSTORE = replace(SUB_PATH, has_keystore=True)
PODS = "(GET|WATCH) .*/pods$"


def named(group):
    return [(holder["Reason"], holder["Pod"]) for holder in group["Named"]]


def refuse(world, pattern, status=403):
    for signer in world.signers:
        signer.link.refusals[pattern] = status


def complaints(world):
    return [line for line in world.trace if "signer-" in line and " logs: " in line]


@pytest.mark.parametrize(
    ("secrets", "pod"),
    [
        (UNCHECKED, SUB_PATH),
        (UNCHECKED, KEYSTORE),
        (CHECKED, KEYSTORE),
        (CHECKED, replace(SUB_PATH, service="web", asks_for_certificate=False)),
        (CHECKED, replace(KEYSTORE, service="web", is_open=False, is_ready=False)),
    ],
    ids=["subPath", "keystore", "keystore beside a check", "a port that shows no roots", "a closed port"],
)
def test_a_pod_with_a_copy_stops_each_step_until_the_printed_restart(secrets, pod):
    def story(world):
        _, frozen = world.begin(secrets, [QUICK, pod], secret_delay="10s")
        assert world.holders()["Failing"] == 0
        restarts = 0

        result = world.revoke(service="web")
        while result["RootIDs"]:
            assert named(result["Blockers"]) == [("NotLoaded", frozen.title)]
            (remedy,) = (holder["Remedy"] for holder in result["Blockers"]["Named"])
            assert ("init container" in remedy, "rollout restart deployment/old`" in remedy) == (True, True)
            frozen = world.kubernetes.restart(frozen)
            restarts += 1
            result = world.revoke()

        assert (restarts, world.accepting_thief()) == (3, [])

    play(story)


def test_a_check_that_sees_the_roots_wins_over_a_copy():
    def story(world):
        world.begin(CHECKED, [replace(QUICK, has_keystore=True)])  # its program fetches the Secret by itself

        assert world.revoke(service="web")["Verified"] == 1

    play(story)


def test_a_container_that_restarts_before_its_volume_has_the_change_keeps_old_files():
    def story(world):
        (frozen,) = world.begin(UNCHECKED, [SUB_PATH], secret_delay="30s")
        world.operator.change("rotate")
        world.wait(20)

        world.kubernetes.start_container(frozen)
        world.wait(40)
        assert named(world.holders()["Blockers"]) == [("NotLoaded", frozen.title)]

        world.kubernetes.start_container(frozen)
        world.until(lambda: not world.holders()["Failing"], 5)

    play(story)


def test_without_the_right_to_list_pods_a_revocation_ends_and_says_what_is_unknown():
    def story(world):
        refuse(world, PODS)
        world.begin(UNCHECKED, [QUICK], secret_delay="10s")
        assert [signer.signer.is_ready() for signer in world.signers] == [True, True]
        assert world.kubernetes.keeper.readings("secret_problem") == {WEB: False}
        listed = _list_text(world.holders())
        (warning,) = world.warnings()

        result = world.revoke(service="web")

        assert (result["RootIDs"], named(result["Unverified"])) == ([], [("PodsUnseen", "")])
        for text in (listed, world.told[-1], f"{warning.result} {warning.remedy}"):
            assert "the signer cannot see the pods" in text
            assert "list and watch pods" in text
        assert "But the signer cannot see the pods" in world.told[-1].splitlines()[-1]
        assert len(complaints(world)) == 1

        world.kubernetes.keeper.link.refusals.clear()
        world.until(lambda: named(world.holders()["Unverified"]) == [("Written", "")], 30)

    play(story)


def test_with_the_right_to_list_but_not_to_watch_the_signer_sees_the_pods():
    """The role for pod certificates has such rights."""

    def story(world):
        refuse(world, "WATCH .*/pods$")
        world.begin(UNCHECKED, [QUICK], secret_delay="10s")
        frozen = world.kubernetes.create(replace(SUB_PATH))
        world.wait(30)

        assert named(world.revoke(service="web")["Blockers"]) == [("NotLoaded", frozen.title)]
        assert len(complaints(world)) == 1

    play(story)


@pytest.mark.parametrize(
    ("secrets", "path", "status"),
    [
        (UNCHECKED, PODS, 429),
        (UNCHECKED, PODS, 403),
        (CHECKED, PODS, 403),
        (CHECKED, ".*/services$", 403),
        (CHECKED, ".*/endpointslices$", 403),
    ],
    ids=str,
)
def test_a_list_that_no_longer_works_stops_a_revocation(secrets, path, status):
    def story(world):
        world.begin(secrets, [QUICK], secret_delay="10s")
        refuse(world, path, status)
        world.api.break_watches()
        world.wait(40)

        assert named(world.revoke(service="web")["Blockers"]) == [("CheckFailed", "")]
        assert "reaches Kubernetes" in world.told[-1]

        world.kubernetes.keeper.link.refusals.clear()
        world.until(lambda: not world.is_revoking, 100)

    play(story)


def test_services_are_needed_only_in_the_namespace_of_a_check():
    def story(world):
        refuse(world, ".*/shop/(services|endpointslices)$")
        secrets = {WEB: {"service": "web", "check": "ingress/traefik:443"}, "shop/db-tls": {"service": "db"}}
        world.begin(secrets, [Pod("ingress/traefik", WEB, "traefik", sync=(1, 3))], secret_delay="10s")

        assert (world.revoke(service="web")["Verified"], complaints(world)) == (1, [])

    play(story)


def test_a_known_copy_still_blocks_after_the_list_of_pods_is_forbidden():
    def story(world):
        world.begin(UNCHECKED, [QUICK, SUB_PATH], secret_delay="10s")
        world.revoke(service="web")

        refuse(world, PODS)
        world.api.break_watches()
        world.wait(100)

        assert (world.is_revoking, world.holders()["Blockers"]["Total"]) == (True, 1)

    play(story)


def test_a_list_that_has_never_worked_is_excused_from_its_first_refusal_on():
    def story(world):
        refuse(world, PODS, 500)
        world.begin(UNCHECKED, [QUICK], secret_delay="10s")
        world.wait(60)
        assert named(world.holders()["Blockers"]) == [("CheckFailed", "")]

        for status in (403, 500):  # a restart of the API server grants no right
            refuse(world, PODS, status)
            world.wait(40)
            found = world.holders()
            assert (named(found["Blockers"]), named(found["Unverified"])) == ([], [("PodsUnseen", "")])

    play(story)


def test_a_right_that_may_be_missing_for_good_is_tried_rarely():
    def story(world):
        refuse(world, PODS)
        world.begin(UNCHECKED, [QUICK], secret_delay="10s")
        link = world.kubernetes.keeper.link
        link.refused.clear()

        world.wait(100)

        assert 3 <= link.refused[PODS] <= 5

    play(story)


def test_an_unseen_secret_does_not_excuse_a_checked_one_of_its_service():
    def story(world):
        refuse(world, PODS)
        world.begin(CHECKED | {"shop/a-tls": {"service": "web"}}, [QUICK], secret_delay="10s")
        world.wait(20)

        (blocker,) = world.holders()["Blockers"]["Named"]
        assert (blocker["Holder"], blocker["Reason"]) == (f"secret {WEB}", "CheckFailed")

    play(story)


@pytest.mark.parametrize("has_new_signer", [False, True])
def test_a_secret_that_is_created_again_does_not_make_a_copy_newer(has_new_signer):
    def story(world):
        (frozen,) = world.begin(UNCHECKED, [SUB_PATH], secret_delay="60s")
        world.operator.change("rotate")
        world.wait(20)
        world.api.put(key_of(WEB), None)
        world.wait(10)

        world.kubernetes.start_container(frozen)
        if has_new_signer:
            world.kubernetes.keeper.terminate()
        world.wait(90)

        assert named(world.holders()["Blockers"]) == [("NotLoaded", frozen.title)]

    play(story)


def test_a_secret_that_is_created_again_does_not_make_a_copy_older():
    def story(world):
        world.begin(UNCHECKED, [SUB_PATH], secret_delay="60s")
        world.api.put(key_of(WEB), None)
        world.wait(90)

        assert named(world.holders()["Blockers"]) == []

    play(story)
