"""A Secret is a holder, and its pods are the evidence. Each story also keeps the invariants of its world."""

from dataclasses import replace

import pytest

from caserver.client.client import ClientError
from caserver.common.holder_times import PAUSE, SETTLE
from caserver.health.holders import revocation_seconds
from tests.sim.mesh.tls_secrets.kubernetes import Pod, key_of
from tests.sim.mesh.tls_secrets.world import SETTLED, play
from tests.testkit.cli.narration import PLAIN, follow

pytestmark = pytest.mark.slow

WEB = "shop/web-tls"
CHECKED = {WEB: {"service": "web", "check": "web:443"}}
QUICK = Pod("shop/web", WEB, "web", sync=(1, 3))
SLOW = replace(QUICK, sync=(80, 90))


def named(group):
    return [(holder["Holder"], holder["Reason"], holder["Pod"]) for holder in group["Named"]]


def timed_revocation(world, **flags):
    began = world.loop.lived
    result = world.revoke(service="web", **flags)
    assert (result["RootIDs"], world.accepting_thief()) == ([], [])
    return result, world.loop.lived - began


def complaints(world):
    return [line for line in world.trace if "signer-" in line and " logs: " in line]


def test_a_revocation_waits_for_the_slowest_pod_and_its_delay_is_no_fault():
    def story(world):
        world.begin(CHECKED, [QUICK, replace(SLOW, is_ready=False)])
        alarms = []  # seconds; for a moment after each step, any holder looks silent

        def pause(seconds):
            world.wait(seconds)
            found = world.holders()
            assert not found["Failing"]
            alarms.append(seconds * bool(found["AtRisk"] or found["Blockers"]["Total"]))

        result, seconds = timed_revocation(world, pause=pause)

        assert 200 < seconds < 300
        assert (result["Verified"], result["Unverified"]["Total"]) == (1, 0)
        assert sum(alarms) < 4
        assert world.told[-1].endswith("Revoked: service web. Services refuse the stolen leaves.")
        assert "Waiting for web on secret shop/web-tls: kubelets and programs get time" in "".join(world.told)
        # Its creation, the new root, the new leaf, the shorter chain, and the withdrawal.
        assert world.api.writes[key_of(WEB)] <= 5
        assert complaints(world) == []

    play(story)


def test_rotate_waits_for_the_slowest_pod():
    def story(world):
        _, slow = world.begin(CHECKED, [QUICK, QUICK])
        world.operator.change("rotate")
        slow.visit_at = world.loop.lived + 115

        found = follow(world.holders, world.told.append, world.wait, printer=PLAIN)

        assert (found["HoldersBehind"], found["Verified"], world.is_settled) == (0, 1, True)

    play(story)


def test_a_revocation_does_not_wait_for_the_delay_if_all_pods_are_quick():
    def story(world):
        world.begin(CHECKED, [QUICK, QUICK])

        assert timed_revocation(world)[1] < 40

    play(story)


@pytest.mark.parametrize(
    ("check", "pods", "reason", "has_pod"),
    [
        ([], [SLOW], "Written", False),
        ("web:443", [replace(SLOW, service="")], "PortClosed", False),
        ("web:444", [SLOW], "PortClosed", False),
        (["web:443", "other:443"], [QUICK], "PortClosed", False),
        ("web:443", [QUICK, replace(SLOW, service="")], "Written", True),
        ("web:443", [QUICK, replace(SLOW, asks_for_certificate=False)], "Written", True),
        ("web:443", [QUICK, replace(SLOW, is_open=False, is_ready=False)], "Written", True),
        ("web:metrics", [SLOW], "PortClosed", True),
    ],
    ids=["no check", "no Service", "no port", "one Service", "a caller", "no request", "unready", "closed"],
)
def test_without_evidence_each_step_waits_for_the_delay_and_is_not_verified(check, pods, reason, has_pod):
    def story(world):
        last = world.begin({WEB: {"service": "web", "check": check}}, pods, secret_delay="95s")[-1]

        foreseen = revocation_seconds(world.holders(), settle=SETTLE, pause=PAUSE)

        result, seconds = timed_revocation(world)

        assert seconds < foreseen < 450
        steps = 3 if pods[-1].asks_for_certificate else 2  # otherwise the check sees the shorter chain
        assert steps * 95 < seconds < 3 * 95 + 60
        assert named(result["Unverified"]) == [(f"secret {WEB}", reason, last.title * has_pod)]
        assert f"secret {WEB}" in world.told[-1]

    play(story)


def test_a_service_without_an_endpoint_is_not_verified():
    def story(world):
        (pod,) = world.begin(CHECKED, [QUICK], secret_delay="5s")
        world.kubernetes.delete(pod)
        world.wait(3)

        assert named(world.holders()["Unverified"]) == [(f"secret {WEB}", "Written", "")]

    play(story)


def test_a_pod_that_never_loads_is_named_with_the_command_that_restarts_it():
    def story(world):
        _, frozen = world.begin(CHECKED, [QUICK, replace(QUICK, deployment="shop/old", sync=None)])
        restarts = 0

        result = world.revoke(service="web")
        while result["RootIDs"]:
            assert named(result["Blockers"]) == [(f"secret {WEB}", "NotLoaded", frozen.title)]
            assert f"the pod {frozen.title} has not loaded the Secret" in world.told[-1]
            assert "`kubectl -n shop rollout restart deployment/old`" in world.told[-1]
            assert world.kubernetes.keeper.readings("secret_problem") == {WEB: True}
            assert frozen.title in world.accepting_thief()
            frozen = world.kubernetes.restart(frozen)
            restarts += 1
            result = world.revoke()

        assert (restarts, result["Verified"], world.accepting_thief()) == (3, 1, [])
        assert world.api.writes[key_of(WEB)] <= 5

    play(story)


def test_a_new_signer_does_not_confirm_for_a_pod_that_has_not_loaded():
    def story(world):
        _, frozen = world.begin(CHECKED, [QUICK, replace(QUICK)])
        seen = world.cluster.machine.state.active_root.id

        def freeze_before_the_withdrawal(seconds):
            if len(frozen.loaded.chain) == 1 and world.is_of_active_root(frozen.loaded.chain):
                frozen.visit_at = float("inf")
            world.wait(seconds)

        assert world.revoke(service="web", pause=freeze_before_the_withdrawal)["Step"] == "withdraw"
        world.kubernetes.keeper.kill()
        world.wait(SETTLED)

        assert world.is_revoking
        assert world.cluster.machine.state.root(seen) is None
        assert named(world.revoke()["Blockers"]) == [(f"secret {WEB}", "NotLoaded", frozen.title)]

    play(story)


def test_a_blocked_check_stops_a_revocation_until_it_is_repaired():
    def story(world):
        _, blocked = world.begin(CHECKED, [QUICK, QUICK])
        blocked.is_blocked = True

        assert named(world.revoke(service="web")["Blockers"]) == [(f"secret {WEB}", "CheckFailed", blocked.title)]
        assert "NetworkPolicy" in world.told[-1]

        blocked.is_blocked = False
        world.until(lambda: not world.is_revoking, 60)

    play(story)


def test_pods_that_the_signer_may_not_list_stop_a_revocation():
    def story(world):
        world.api.forbidden.add("ingress")
        world.begin({WEB: {"service": "web", "check": ["web:443", "ingress/traefik:443"]}}, [QUICK])

        assert named(world.revoke(service="web")["Blockers"]) == [(f"secret {WEB}", "CheckFailed", "")]

    play(story)


def test_skip_away_never_skips_a_secret_but_an_operator_can_dismiss_it():
    def story(world):
        world.begin(CHECKED, [QUICK], cluster_name="prod")
        for signer in world.signers:
            signer.kill()
        world.wait(60)

        result = world.revoke(service="web", skip_away="true")

        assert named(result["Blockers"]) == [(f"secret {WEB} in prod", "Away", "")]
        assert (result["Blockers"]["Skippable"], result["Skipped"]["Total"], result["Step"]) == (0, 0, "rotate")
        assert "check that the signer runs" in world.told[-1]

        world.may_harm = True
        world.operator.call("PUT", "/v1/connect/ca/dismiss", name=f"signer of secret {WEB} in prod")
        world.until(lambda: not world.is_revoking, 60)

    play(story)


def test_a_new_cluster_from_a_backup_does_not_skip_the_secrets_of_a_stopped_signer():
    def story(world):
        world.begin(CHECKED, [QUICK])
        world.operator.back_up()
        for signer in world.signers:
            signer.kill()
        world.cluster.begin_anew(world.operator.backups[0].snapshot)
        world.wait(60)

        blockers = world.revoke(service="web", skip_away="true")["Blockers"]
        assert (blockers["Total"], blockers["Skippable"]) == (1, 0)

        world.signers[0].start()
        world.until(lambda: not world.is_revoking, 120)

    play(story)


def test_force_gives_kubelets_their_time_but_no_more():
    def story(world):
        world.begin(CHECKED, [SLOW])
        assert timed_revocation(world, force=True)[1] < 300

        world.may_harm = True
        world.kubernetes.pods[0].visit_at = float("inf")
        began = world.loop.lived
        world.revoke(service="web", force=True)

        assert world.loop.lived - began < 200
        assert "some holders are cut off" in world.told[-1]

    play(story)


def test_two_secrets_of_one_service_share_its_leaf_and_the_slower_one_counts():
    def story(world):
        other = "shop/copy-tls"
        secrets = CHECKED | {other: {"service": "web", "check": "copy:443"}}
        first, frozen = world.begin(secrets, [QUICK, Pod("shop/copy", other, "copy", sync=None)])
        assert first.loaded == frozen.loaded

        assert named(world.revoke(service="web")["Blockers"]) == [(f"secret {other}", "NotLoaded", frozen.title)]
        assert world.kubernetes.keeper.readings("secret_problem") == {WEB: False, other: True}

    play(story)


def test_secrets_stay_holders_when_their_signer_gets_another_token():
    def story(world):
        world.begin(CHECKED, [QUICK])
        world.kubernetes.give_token(["web"])
        world.wait(60)
        # Both tokens have the name, and only the former one is away.
        dismissed = world.operator.call("PUT", "/v1/connect/ca/dismiss", name=f"signer of secret {WEB}").json()
        world.operator.call("DELETE", f"/v1/acl/token/{world.accessor}")

        assert (dismissed["Total"], world.holders()["Verified"]) == (1, 1)
        assert world.api.writes[key_of(WEB)] == 1

    play(story)


def test_a_rollout_makes_no_holder_fall_behind():
    def story(world):
        (pod,) = world.begin(CHECKED, [QUICK])
        starting = world.kubernetes.restart(pod, is_open=False, is_ready=False)
        for second in range(30):
            starting.is_open = second > 15
            world.wait(1)
            assert world.holders()["HoldersBehind"] == 0

        assert world.holders()["Verified"] == 1

    play(story)


@pytest.mark.parametrize("pod", ["shop/web; rm -rf /", "shop/web\n", "web"])
def test_a_report_cannot_put_other_text_into_a_command(pod):
    def story(world):
        world.begin(CHECKED, [])
        entry = {"Service": "web", "ExpiresAt": 1, "Roots": [], "Path": [], "Confirmed": False}
        body = {"Reporter": "0" * 16, "Services": [entry | {"Secret": {"Name": WEB, "Pod": pod}}]}

        with pytest.raises(ClientError, match=r"Secret\.Pod"):
            world.operator.call("PUT", "/v1/connect/ca/report", body, holder="secrets:")

    play(story)


def test_a_change_during_a_short_refusal_reaches_the_secret():
    def story(world):
        world.begin(CHECKED, [QUICK])
        link = world.kubernetes.keeper.link
        link.refusals["GET .*/secrets$"] = 403
        world.api.break_watches()
        world.wait(2)
        world.operator.change("rotate")
        world.wait(3)
        link.refusals.clear()

        world.until(lambda: world.is_settled, 15)

    play(story)


def test_a_removed_secret_is_not_verified_by_another_secret_of_its_service():
    def story(world):
        copy = "shop/copy-tls"
        world.begin(CHECKED | {copy: {"service": "web"}}, [QUICK])
        del world.kubernetes.settings["secret"][copy]
        for signer in world.signers:
            signer.terminate()
            signer.start()
        world.wait(15)

        assert named(world.revoke(service="web")["Unverified"]) == [(f"secret {copy}", "Removed", "")]

        world.api.put(key_of(copy), None)
        world.until(lambda: world.holders()["Verified"], 5)

    play(story)


@pytest.mark.parametrize("keeps_mark", [False, True])
def test_the_delay_begins_anew_after_the_secret_has_had_old_files(keeps_mark):
    def story(world):
        world.api.listeners.clear()
        world.begin({WEB: {"service": "web"}}, [])
        old = {"data": world.kubernetes.secret(WEB)["data"]}
        world.operator.change("rotate")
        world.wait(110)

        (world.api.patch if keeps_mark else world.api.put)(key_of(WEB), old)
        world.wait(110)
        assert world.holders()["HoldersBehind"] == 1
        world.wait(20)
        assert world.holders()["HoldersBehind"] == (not keeps_mark)

    play(story)


def test_a_pod_that_declines_each_handshake_is_not_excused():
    def story(world):
        _, broken = world.begin(CHECKED, [QUICK, replace(QUICK, declines=True)])

        assert named(world.revoke(service="web")["Blockers"]) == [(f"secret {WEB}", "CheckFailed", broken.title)]

    play(story)


def test_the_revocation_of_the_signers_token_waits_for_a_new_token_and_breaks_no_call():
    def story(world):
        world.begin(CHECKED, [QUICK, QUICK])

        (blocker,) = world.revoke(accessor_id=world.accessor)["Blockers"]["Named"]
        assert (blocker["Holder"], "has a valid token" in blocker["Remedy"]) == (f"secret {WEB}", True)

        world.kubernetes.give_token(["web"])
        world.until(lambda: not world.is_revoking, 150)
        found = world.holders()
        assert (found["Verified"], found["Away"]["Total"], world.accepting_thief()) == (1, 0, [])

    play(story)


def test_a_pod_without_an_endpoint_that_can_never_load_is_named():
    def story(world):
        _, frozen = world.begin(CHECKED, [QUICK, Pod("shop/worker", WEB, sync=None)], secret_delay="10s")
        assert world.holders()["Failing"] == 0

        result = world.revoke(service="web")
        while result["RootIDs"]:
            assert named(result["Blockers"]) == [(f"secret {WEB}", "NotLoaded", frozen.title)]
            frozen = world.kubernetes.restart(frozen)
            result = world.revoke()

        assert world.accepting_thief() == []

    play(story)
