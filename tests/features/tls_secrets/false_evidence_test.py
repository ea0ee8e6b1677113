"""Neither a disturbed Secret nor a change of the signer counts as evidence."""

from dataclasses import replace

import pytest

from tests.sim.mesh.tls_secrets import plan
from tests.sim.mesh.tls_secrets.kubernetes import LEASE, Pod, held_in, key_of
from tests.sim.mesh.tls_secrets.world import play

pytestmark = pytest.mark.slow

WEB = "shop/web-tls"
CHECKED = {WEB: {"service": "web", "check": "web:443"}}
UNCHECKED = {WEB: {"service": "web"}}
POD = Pod("shop/web", WEB, "web", sync=(1, 3))


def reasons(group):
    return [(holder["Holder"], holder["Reason"]) for holder in group["Named"]]


def stop_signers(world):
    for signer in world.signers:
        signer.terminate()


def start_signers(world):
    for signer in world.signers:
        signer.start()
    world.wait(15)


def test_the_delay_does_not_pass_while_the_secret_is_missing():
    def story(world):
        world.begin(UNCHECKED, [])
        world.operator.change("rotate")
        world.wait(10)
        link = world.kubernetes.keeper.link
        link.refusals["POST .*/secrets$"] = 403
        world.api.put(key_of(WEB), None)
        world.wait(125)
        link.refusals.clear()
        world.until(lambda: world.kubernetes.secret(WEB), 40)

        assert world.until(lambda: not world.holders()["HoldersBehind"], 130) > 115

    play(story)


def test_a_secret_that_another_program_keeps_changing_fails_until_that_ends():
    def story(world):
        world.api.listeners.clear()
        world.begin(UNCHECKED, [], secret_delay="30s")
        world.wait(30)
        failures = []
        for _ in range(3):
            world.api.patch(key_of(WEB), {"data": {"ca.crt": ""}})
            world.wait(20)
            failures.append(reasons(world.holders()["Blockers"]))
        world.wait(15)

        assert failures == [[], [], [(f"secret {WEB}", "WriteFailed")]]
        assert world.holders()["Failing"] == 0

    play(story)


def test_force_gives_kubelets_their_time_after_a_takeover():
    def story(world):
        _, slow = world.begin(UNCHECKED, [POD, replace(POD, sync=(80, 90))])
        keeper = world.kubernetes.keeper

        def kill_after_the_shortening(seconds):
            if keeper.process and len(held_in(world.kubernetes.secret(WEB)).chain) == 1 < len(slow.loaded.chain):
                slow.visit_at = world.loop.lived + 110
                keeper.kill()
            world.wait(seconds)

        world.revoke(service="web", force=True, pause=kill_after_the_shortening)

        assert (keeper.process, world.accepting_thief()) == (None, [])

    play(story)


def test_signers_that_both_refuse_the_servers_do_not_pass_the_lease_around():
    def story(world):
        world.begin(CHECKED, [POD])
        world.operator.back_up()
        plan.revoke(world)
        world.until(lambda: not world.is_revoking, 60)
        holder = world.api.objects[LEASE]["spec"]["holderIdentity"]
        world.may_harm = True
        world.cluster.begin_anew(world.operator.backups[0].snapshot)
        world.wait(110)

        assert world.api.objects[LEASE]["spec"]["holderIdentity"] == holder

    play(story)


def test_the_signer_of_another_cluster_does_not_hide_the_secrets_of_a_deleted_token():
    def story(world):
        world.begin(CHECKED, [])
        stop_signers(world)
        world.kubernetes.give_token(["web"])
        world.kubernetes.settings = {
            "secret": {"team/web-tls": {"service": "web", "check": "web:443"}},
            "kubernetes": {"address": "https://kubernetes.test", "namespace": "other"},
        }
        world.kubernetes.create(Pod("team/web", "team/web-tls", "web"))
        start_signers(world)

        world.operator.call("DELETE", f"/v1/acl/token/{world.accessor}")

        world.wait(40)
        assert reasons(world.holders()["Blockers"]) == [(f"secret {WEB}", "Away")]

    play(story)


def test_a_dismissed_secret_does_not_return_when_its_token_is_deleted():
    def story(world):
        world.begin(CHECKED, [])
        stop_signers(world)
        world.wait(60)
        world.operator.call("PUT", "/v1/connect/ca/dismiss", name=f"signer of secret {WEB}")

        world.operator.call("DELETE", f"/v1/acl/token/{world.accessor}")

        assert reasons(world.holders()["Blockers"]) == []

    play(story)


def test_a_signer_with_an_unknown_token_is_not_ready():
    def story(world):
        world.begin(CHECKED, [])
        stop_signers(world)
        world.operator.call("DELETE", f"/v1/acl/token/{world.accessor}")
        start_signers(world)
        assert [signer.signer.is_ready() for signer in world.signers] == [False, False]
        assert "ACL not found" in world.signers[1].problem

        world.kubernetes.give_token(["web"])

        world.until(lambda: all(signer.signer.is_ready() for signer in world.signers), 10)

    play(story)


def test_the_plan_of_a_withdrawal_says_how_long_kubelets_need():
    def story(world):
        world.begin(CHECKED, [POD])
        root = world.operator.distrust()

        found = world.operator.call("PUT", "/v1/connect/ca/withdraw", root=root, plan="true").json()

        assert {"Code": "SecretsLoadLate", "Values": {"seconds": 120, "commands": ["caserver holders"]}} in found[
            "WarningCodes"
        ]

    play(story)


def test_a_secret_that_has_left_the_settings_does_not_wait_for_the_next_token():
    def story(world):
        world.begin(CHECKED | {"team/db-tls": {"service": "db"}}, [POD])
        stop_signers(world)
        world.kubernetes.give_token(["web"])
        world.kubernetes.settings = {"secret": CHECKED}
        start_signers(world)
        world.operator.call("DELETE", f"/v1/acl/token/{world.accessor}")
        world.wait(60)

        assert reasons(world.holders()["Blockers"]) == []

    play(story)


def test_a_pod_with_a_copy_does_not_fail_while_the_roots_stay():
    def story(world):
        world.begin(CHECKED, [POD, Pod("shop/client", WEB, sync=None)], secret_delay="10s")
        world.may_replace_keys = True
        world.operator.call("PUT", "/v1/connect/ca/service/web", {"DNSNames": ["web.shop"]})
        world.wait(10)
        stop_signers(world)
        start_signers(world)

        assert (world.api.writes[key_of(WEB)], reasons(world.holders()["Blockers"])) == (2, [])

    play(story)


@pytest.mark.parametrize("is_deleted_first", [True, False])
def test_after_a_restore_only_a_token_with_a_leaf_of_the_new_root_is_a_later_deletion(is_deleted_first):
    def story(world):
        for server in world.cluster.servers.values():
            server.start()
        world.wait(4)
        former = world.kubernetes.give_token(["web"])
        world.operator.back_up()
        world.kubernetes.settings = {"secret": CHECKED}
        world.kubernetes.create(replace(POD))
        world.kubernetes.start()
        world.wait(20)
        world.cluster.begin_anew(world.operator.backups[0].snapshot)
        world.wait(60)
        if not is_deleted_first:
            world.operator.call("PUT", "/v1/connect/ca/revoke", all="true")
            world.wait(10)
        stop_signers(world)
        world.kubernetes.give_token(["web"])
        start_signers(world)
        world.operator.call("DELETE", f"/v1/acl/token/{former}")

        result = world.revoke(all="true") if is_deleted_first else world.revoke()

        assert (result["RootIDs"], former in str(result["Warnings"])) == ([], not is_deleted_first)

    play(story)
