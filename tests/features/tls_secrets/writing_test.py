"""The signer keeps its own Secrets whole, and no others. Each story also keeps the invariants of its world."""

import base64
from dataclasses import replace

import pytest

from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from tests.sim.mesh import changes
from tests.sim.mesh.tls_secrets.kubernetes import LEASE, Pod, held_in, key_of, text_in
from tests.sim.mesh.tls_secrets.world import SETTLED, play

pytestmark = pytest.mark.slow

WEB = "shop/web-tls"
DB = "team/db-tls"
SECRETS = {WEB: {"service": "web", "check": "web:443"}, DB: {"service": "db"}}
POD = Pod("shop/web", WEB, "web", sync=(1, 3))
FOREIGN = {"type": "Opaque", "data": {"tls.key": "b3RoZXI="}}


def logged(world, text):
    return [line for line in world.trace if " logs: " in line and text in line]


def files(world, secret=WEB):
    return world.kubernetes.secret(secret)["data"]


def test_a_secret_gets_its_three_keys_in_one_write_and_is_renewed_for_weeks():
    def story(world):
        world.begin(SECRETS, [POD])
        first = world.kubernetes.secret(WEB)
        assert (first["type"], {*first["data"]}) == ("kubernetes.io/tls", {"tls.crt", "tls.key", "ca.crt"})
        assert (held_in(first).chain[0].service, world.api.writes[key_of(WEB)]) == ("web", 1)

        world.pass_days(14)

        assert 7 <= world.api.writes[key_of(WEB)] <= 11
        assert files(world).keys() == first["data"].keys()
        assert world.holders()["Verified"] == 1
        assert min(world.kubernetes.keeper.readings("secret_expiry_seconds").values()) > 24 * 3600

    play(story)


@pytest.mark.parametrize("kind", ["plain", "copy", "of another signer"])
def test_a_secret_of_somebody_else_is_never_overwritten(kind):
    def story(world):
        world.begin(SECRETS, [])
        own = world.kubernetes.secret(WEB)
        other_mark = own["metadata"]["annotations"]["caserver.internal/memory"].replace('"caserver"', '"other"')
        foreign = {
            "plain": FOREIGN,
            "copy": world.kubernetes.secret(DB),
            "of another signer": own | {"metadata": {"annotations": {"caserver.internal/memory": other_mark}}},
        }
        stored = world.api.put(key_of(WEB), foreign[kind])
        world.operator.change("rotate")
        world.wait(60)

        assert world.kubernetes.secret(WEB) is stored
        assert len(held_in(world.kubernetes.secret(DB)).roots) == 2
        assert len(logged(world, "this signer has not created it")) == 1
        assert [(holder["Holder"], holder["Reason"]) for holder in world.holders()["Blockers"]["Named"]] == [
            (f"secret {WEB}", "WriteFailed")
        ]

        world.api.put(key_of(WEB), None)
        world.until(lambda: world.kubernetes.secret(WEB) and not world.kubernetes.keeper.problem, 40)

    play(unwatched(story))


def unwatched(story):
    """The story writes a Secret itself, so the invariants of keys do not hold."""

    def told(world):
        world.api.listeners.clear()
        story(world)

    return told


def test_a_deleted_secret_returns_with_its_key_also_without_servers():
    def story(world):
        world.begin(SECRETS, [POD])
        before = files(world)
        for server in world.cluster.servers.values():
            server.kill()
        world.wait(300)

        world.api.put(key_of(WEB), None)
        world.until(lambda: world.kubernetes.secret(WEB), 2)

        assert files(world) == before

    play(story)


def test_an_edit_of_its_keys_is_undone_and_additions_stay():
    def story(world):
        world.begin(SECRETS, [])
        before = files(world)
        added = {"labels": {"team": "shop", "caserver.internal/signer": None}, "annotations": {"note": "keep"}}

        world.api.patch(key_of(WEB), {"metadata": added, "data": {"ca.crt": "", "dhparam": "eA=="}})
        world.wait(5)

        metadata = world.kubernetes.secret(WEB)["metadata"]
        assert files(world) == before | {"dhparam": "eA=="}
        assert metadata["labels"] == {"team": "shop", "caserver.internal/signer": "caserver"}
        assert metadata["annotations"]["note"] == "keep"

    play(unwatched(story))


def test_a_secret_that_is_restored_while_the_signer_waits_for_its_turn_gets_no_write():
    def story(world):
        world.begin(SECRETS, [])
        before = files(world)
        refusals = world.kubernetes.keeper.link.refusals
        refusals |= {"/leases/": 500, "PATCH .*/secrets/": 500}  # a write would be logged

        world.api.patch(key_of(WEB), {"data": {"ca.crt": ""}})
        world.wait(1)
        world.api.patch(key_of(WEB), {"data": before})
        world.wait(1)
        renewals = world.api.writes[LEASE]
        del refusals["/leases/"]
        world.until(lambda: world.api.writes[LEASE] > renewals + 1, 20)

        assert logged(world, "write the Secret") == []

    play(unwatched(story))


@pytest.mark.parametrize("key", ["tls.crt", "tls.key", "ca.crt", "former.json"])
def test_a_new_signer_repairs_a_damaged_secret(key):
    def story(world):
        world.begin(SECRETS, [])
        for signer in world.signers:
            signer.kill()
        world.api.patch(key_of(WEB), {"data": {key: base64.b64encode(b"\xff[").decode()}})
        world.signers[0].start()
        world.wait(30)
        pod = world.kubernetes.create(replace(POD))
        world.wait(10)

        assert (pod.loaded.chain[0].service, pod.loaded.roots) == ("web", world.witness.roots)
        assert text_in(world.kubernetes.secret(WEB), "tls.key").startswith("-----BEGIN PRIVATE KEY")
        assert world.holders()["Verified"] == 1

    play(unwatched(story))


def test_an_edited_secret_gives_neither_a_withdrawn_root_nor_its_leaf_to_another_secret():
    def story(world):
        copy = "shop/copy-tls"
        world.begin({WEB: SECRETS[WEB], copy: {"service": "web"}}, [POD], secret_delay="5s")
        stolen = files(world)
        world.revoke(service="web")
        for signer in world.signers:
            signer.kill()
        mark = '{"signer": "caserver", "secret": "shop/copy-tls", "service": "web", "written_at": 1e12, "roots_at": 0}'
        world.api.patch(key_of(copy), {"data": stolen, "metadata": {"annotations": {"caserver.internal/memory": mark}}})
        seen = []
        world.api.listeners.append(lambda key, _, after: key == key_of(WEB) and seen.append(after["data"]))
        world.signers[0].start()
        world.wait(40)

        assert not any(data[key] == stolen[key] for data in seen for key in stolen)
        assert held_in(world.kubernetes.secret(copy)) == held_in(world.kubernetes.secret(WEB))
        assert held_in(world.kubernetes.secret(copy)).roots == world.witness.roots

    play(unwatched(story))


def test_a_forbidden_namespace_gets_one_clear_error_for_each_list_and_stops_no_other_secret():
    def story(world):
        world.api.forbidden.add("team")
        (pod,) = world.begin(SECRETS, [POD])
        world.wait(60)

        lines = logged(world, "team")
        assert ['forbidden in the namespace "team"; check that the namespace exists' in line for line in lines] == [
            True
        ] * 2
        assert pod.loaded
        assert world.kubernetes.keeper.readings("secret_problem") == {WEB: False, DB: True}
        assert [signer.signer.is_ready() for signer in world.signers] == [True, True]

        world.api.forbidden.clear()
        world.until(lambda: world.kubernetes.secret(DB) and not world.holders()["Failing"], 10)

    play(story)


def test_a_service_that_the_token_lacks_stops_no_other_secret():
    def story(world):
        world.begin(SECRETS, [POD])
        world.kubernetes.settings["secret"]["shop/pay-tls"] = {"service": "pay"}
        restart_signers(world)

        (failing,) = world.holders()["Blockers"]["Named"]
        assert (failing["Holder"], failing["Reason"]) == ("secret shop/pay-tls", "NoGrant")
        assert "-append-service-identity=pay`" in failing["Remedy"]
        assert world.holders()["Verified"] == 1

    play(story)


def restart_signers(world):
    for signer in world.signers:
        signer.terminate()
        signer.start()
    world.wait(15)


def test_a_secret_that_has_left_the_settings_stays_and_is_named():
    def story(world):
        world.begin(SECRETS | {"team/old-tls": {"service": "old"}}, [POD])
        del world.kubernetes.settings["secret"]["team/old-tls"]
        restart_signers(world)

        assert world.api.writes[key_of("team/old-tls")] == 1
        reasons = {holder["Holder"]: holder["Reason"] for holder in world.holders()["Unverified"]["Named"]}
        assert reasons["secret team/old-tls"] == "Removed"
        warnings = logged(world, "team/old-tls")

        world.api.put(key_of("team/old-tls"), None)
        world.wait(2)

        assert logged(world, "team/old-tls") == warnings != []

    play(story)


def test_new_names_reach_a_secret_but_a_restart_orders_no_leaf_for_them():
    def story(world):
        world.begin(SECRETS, [POD])
        world.may_replace_keys = True
        names = [f"{name}{suffix}" for name in ("rw", "ro", "r") for suffix in ("", ".shop", ".shop.svc")]
        world.operator.call("PUT", "/v1/connect/ca/service/web", {"DNSNames": names})
        world.until(lambda: held_in(world.kubernetes.secret(WEB)).chain[0].names >= {*names}, 40)
        writes = world.api.writes[key_of(WEB)]

        restart_signers(world)
        world.wait(40)

        assert world.api.writes[key_of(WEB)] == writes

    play(story)


@pytest.mark.parametrize(("ending", "seconds"), [("kill", range(13, 21)), ("terminate", range(4))])
def test_the_other_signer_takes_over_without_a_write(ending, seconds):
    def story(world):
        world.begin(SECRETS, [POD])
        former = world.kubernetes.keeper
        getattr(former, ending)()

        assert int(world.until(lambda: world.kubernetes.keeper, 30)) in seconds
        former.start()
        world.wait(SETTLED)

        assert [bool(signer.readings("secret_problem")) for signer in world.signers].count(True) == 1
        assert (world.api.writes[key_of(WEB)], world.api.writes[key_of(DB)]) == (1, 1)
        found = world.holders()
        assert (found["Verified"], found["Written"], found["Away"]["Total"]) == (1, 1, 0)

    play(story)


@pytest.mark.parametrize("clock_stops", [False, True])
def test_a_frozen_signer_does_not_bring_a_withdrawn_root_back(clock_stops):
    def story(world):
        world.begin({WEB: SECRETS[WEB]}, [POD])
        frozen = world.kubernetes.keeper
        frozen.process.paused = True
        frozen.uplink.is_cut = True
        began = world.loop.time()
        assert world.revoke(service="web")["RootIDs"] == []
        writes = world.api.writes[key_of(WEB)]

        frozen.clock._booted += (world.loop.time() - began) * clock_stops  # as in a suspended machine
        world.loop.go_on(frozen.process)
        world.wait(30)

        assert world.api.writes[key_of(WEB)] == writes
        assert world.kubernetes.keeper is not frozen

    play(story)


def test_the_other_signer_takes_over_from_one_without_servers():
    def story(world):
        world.begin(SECRETS, [POD])
        former = world.kubernetes.keeper
        former.uplink.is_cut = True

        world.until(
            lambda: any(signer.readings("secret_problem") for signer in world.signers if signer is not former), 180
        )

        world.wait(60)
        assert (former.signer.is_ready(), former.readings("secret_problem")) == (False, {})

    play(story)


def test_a_restore_of_an_older_backup_breaks_no_call_of_a_slow_pod():
    def story(world):
        _, slow = world.begin(SECRETS, [POD, POD], secret_delay="4m")
        world.operator.back_up()
        world.operator.change("rotate")
        world.until(lambda: world.is_settled, SETTLED)

        slow.visit_at = world.loop.lived + 230
        world.operator.call("PUT", "/v1/snapshot?allow-unchecked", world.operator.backups[0].snapshot)
        world.wait(10)
        world.kubernetes.keeper.kill()

        world.until(lambda: world.is_settled, 3 * SETTLED)

    play(story)


@pytest.mark.parametrize("lease", ["kept", "deleted"])
def test_the_secrets_keep_their_ca_if_the_servers_return_to_a_withdrawn_root(lease):
    def story(world):
        world.begin({WEB: SECRETS[WEB]}, [POD])
        world.operator.back_up()
        world.revoke(service="web")
        before = files(world)
        world.kubernetes.keeper.kill()
        if lease == "deleted":
            world.api.put(LEASE, None)
        world.may_harm = True

        world.cluster.begin_anew(world.operator.backups[0].snapshot)
        world.wait(60)

        assert files(world) == before
        assert any("which the CA has removed" in signer.problem for signer in world.signers if signer.signer)

    play(story)


def test_secrets_wait_for_the_cluster_level():
    def story(world):
        world.begin(SECRETS, [POD])
        assert world.signers[0].problem.startswith("Secrets need cluster level 5; upgrade the servers")
        assert (world.kubernetes.secret(WEB), world.signers[0].signer.is_ready()) == (None, False)

        changes.upgrade(world)
        world.until(lambda: world.kubernetes.secret(WEB), 15)

    play(story, level=HIGHEST_LEVEL - 1)


def test_a_secret_that_is_deleted_between_two_watches_returns():
    def story(world):
        world.begin(SECRETS, [])
        world.api.break_watches()
        world.api.put(key_of(WEB), None)

        world.until(lambda: world.kubernetes.secret(WEB), 15)

    play(story)


def test_watches_that_end_after_one_event_begin_once_a_second():
    def story(world):
        world.begin({DB: SECRETS[DB]}, [])
        watch = world.api.watch
        opened = []

        def short(path, query):
            opened.append(path)
            queue = watch(path, query)
            queue.put_nowait(world.api.bookmark())
            queue.put_nowait(None)
            return queue

        world.api.watch = short
        world.api.expire_watches()
        world.wait(10)

        assert [5 <= opened.count(path) <= 11 for path in set(opened)] == [True, True]  # Secrets and pods

    play(story)


def test_the_log_names_a_missing_service_each_time_that_it_vanishes():
    def story(world):
        world.begin(SECRETS, [])
        world.kubernetes.create(replace(POD))
        world.wait(2)
        world.api.put(("services", "shop", "web"), None)
        world.wait(2)

        assert len(logged(world, "no Service has the port")) == 2

    play(story)


def test_a_signer_goes_on_with_its_new_leaves_after_an_outage_of_kubernetes():
    def story(world):
        world.begin(SECRETS, [POD])
        keeper = world.kubernetes.keeper
        for signer in world.signers:
            signer.link.refusals[""] = 503
        world.api.break_watches()
        world.operator.change("rotate")
        world.wait(120)
        assert keeper.problem.startswith("the Lease cannot be renewed: Kubernetes answers 503")
        assert (world.holders()["HoldersBehind"], keeper.signer.is_ready()) == (2, False)

        keeper.link.refusals.clear()
        world.until(lambda: world.is_settled and not keeper.problem, 15)

        assert world.cluster.machine.state.active_root.live_leaves == 2

    play(story)
