"""A Secret or a signer that is gone for good: the printed remedy works, and a dismissal ends only what it names."""

import re
import shlex

import pytest
from msgspec.structs import replace

from caserver.client.client import ClientError
from caserver.server.holders.findings import FullFinding
from caserver.server.holders.reasons import WORDS
from caserver.server.holders.remedies import words_of
from tests.sim.mesh.tls_secrets.kubernetes import LEASE, Pod, key_of
from tests.sim.mesh.tls_secrets.world import play

pytestmark = pytest.mark.slow

WEB = "shop/web-tls"
DB = "team/db-tls"
MAIL = "team/mail-tls"
SECRETS = {WEB: {"service": "web"}, DB: {"service": "db"}, MAIL: {"service": "mail"}}
PODS = Pod("shop/web", WEB, sync=(1, 3)), Pod("team/db", DB, sync=(1, 3))


def begin(world):
    return world.begin(SECRETS, PODS, secret_delay="5s")


def dismiss(world, name):
    found = world.operator.call("PUT", "/v1/connect/ca/dismiss", name=name).json()
    return sorted(holder["Service"] for holder in found["Named"])


def obey(world, advice, after=""):
    """Type the first dismissal in a text, or the first one after these words."""
    (name,) = shlex.split(re.search(after + r".*?caserver holders dismiss ('[^']+'|\w+)", str(advice))[1])
    return dismiss(world, name)


def refusal(world, name):
    with pytest.raises(ClientError, match="nothing has changed") as caught:
        dismiss(world, name)
    return str(caught.value)


def stop_signers(world):
    for signer in world.signers:
        signer.terminate()
    world.wait(60)


def configure(world, *titles):
    world.kubernetes.settings["secret"] = {title: SECRETS[title] for title in titles}
    for signer in world.signers:
        signer.terminate()
        signer.start()
    world.wait(20)


def test_the_name_of_a_secret_never_dismisses_its_signer():
    def story(world):
        begin(world)
        stop_signers(world)
        blocker = world.revoke(service="web")["Blockers"]["Named"][0]

        for name in (blocker["Holder"], blocker["ID"], blocker["Service"]):
            assert f"caserver holders dismiss 'signer of {blocker['ID']}'" in refusal(world, name)
        assert (world.holders()["Gone"], world.is_revoking) == (0, True)

        world.may_harm = True
        assert obey(world, blocker["Remedy"]) == ["db", "mail", "web"]
        assert obey(world, blocker["Remedy"]) == []
        world.until(lambda: not world.is_revoking, 60)

    play(story)


def test_neither_a_running_signer_nor_its_secret_can_be_dismissed():
    def story(world):
        begin(world)
        configure(world, WEB, DB)

        assert "remove the Secret from" in refusal(world, f"secret {DB}")
        assert "is connected" in refusal(world, f"signer of secret {DB}")
        assert "is connected" in refusal(world, f"signer of secret {MAIL}")
        assert world.holders()["Gone"] == 0

    play(story)


def test_after_a_loss_of_the_records_an_id_does_not_dismiss_a_signer():
    def story(world):
        begin(world)
        world.operator.back_up()
        stop_signers(world)
        world.cluster.begin_anew(world.operator.backups[0].snapshot)
        world.wait(60)
        blocker = world.holders()["Blockers"]["Named"][0]

        assert obey(world, refusal(world, blocker["ID"])) == ["db", "mail", "web"]

    play(story)


def test_the_warning_of_a_retired_secret_has_a_remedy_that_ends_it_alone_and_for_good():
    def story(world):
        _, pod = begin(world)
        configure(world, WEB)
        world.kubernetes.delete(pod)
        for title in (DB, MAIL):
            world.api.put(key_of(title), None)
        assert world.revoke(service="web")["RootIDs"] == []

        assert obey(world, world.warnings()[0].remedy) == ["db"]
        assert dismiss(world, f"secret {DB}") == []
        assert obey(world, world.warnings()[0].remedy) == ["mail"]

        configure(world, WEB)
        world.cluster.restart()
        world.wait(60)
        result = world.revoke(service="web")
        assert (result["RootIDs"], world.warnings()) == ([], [])

    play(story)


def test_a_dismissed_secret_counts_again_when_it_returns_to_the_settings():
    def story(world):
        begin(world)
        configure(world, WEB, DB)
        assert dismiss(world, f"secret {MAIL}") == ["mail"]
        configure(world, WEB, DB)
        world.cluster.restart()
        world.wait(60)
        assert world.holders()["Gone"] == 1

        configure(world, *SECRETS)
        assert world.holders()["Gone"] == 0
        configure(world, WEB, DB)

        assert dismiss(world, f"secret {MAIL}") == ["mail"]

    play(story)


@pytest.mark.parametrize("returns", [False, True])
def test_the_remedy_for_a_deleted_namespace_lets_a_revocation_finish(returns):
    def story(world):
        _, pod = begin(world)
        world.api.forbidden.add("team")
        world.api.break_watches()
        world.kubernetes.delete(pod)
        for title in (DB, MAIL):
            world.api.put(key_of(title), None)
        world.wait(30)
        remedies = [holder["Remedy"] for holder in world.revoke(service="web")["Blockers"]["Named"]]
        assert all("remove the Secret from" in each and "apply the chart again" in each for each in remedies)

        if returns:
            world.api.forbidden.clear()
            world.wait(40)
        else:
            configure(world, WEB)
            assert [obey(world, remedy) for remedy in remedies] == [["db"], ["mail"]]

        assert (world.revoke()["RootIDs"], world.warnings()) == ([], [])
        assert "may still" not in world.told[-1]

    play(story)


def test_the_remedy_for_a_deleted_namespace_also_works_for_the_last_secrets():
    def story(world):
        world.begin({title: SECRETS[title] for title in (DB, MAIL)}, [], secret_delay="5s")
        world.api.forbidden.add("team")
        world.api.break_watches()
        world.wait(30)
        blocker = world.revoke(service="db")["Blockers"]["Named"][0]

        stop_signers(world)  # the chart has no signer without a Secret

        assert "remove the Secret from" not in refusal(world, blocker["ID"])
        assert obey(world, blocker["Remedy"], after="no Secret left") == ["db", "mail"]
        assert world.revoke()["RootIDs"] == []

    play(story)


@pytest.mark.parametrize("has_new_token", [False, True])
def test_a_signer_in_a_new_namespace_hides_nothing_until_the_former_one_is_dismissed(has_new_token):
    def story(world):
        begin(world)
        stop_signers(world)
        world.api.namespace_uids["caserver"] = world.api.new_uid()
        world.api.put(LEASE, None)
        if has_new_token:
            world.kubernetes.give_token(["web", "db", "mail"])
        for signer in world.signers:
            signer.start()
        world.wait(60)
        blockers = world.revoke(service="web")["Blockers"]["Named"]
        assert len(blockers) == len(SECRETS)

        assert obey(world, blockers[0]["Remedy"], after="a new signer in the same") == ["db", "mail", "web"]

        assert (world.revoke()["RootIDs"], world.accepting_thief()) == ([], [])

    play(story)


def test_one_of_two_secrets_of_a_service_ends_by_its_deletion():
    def story(world):
        other = "shop/other-tls"
        world.begin({WEB: SECRETS[WEB], other: SECRETS[WEB]}, [], secret_delay="5s")
        configure(world, WEB)
        (holder,) = world.holders()["Unverified"]["Named"]
        assert (holder["Holder"], holder["Reason"]) == (f"secret {other}", "Removed")

        for advice in (holder["Remedy"], refusal(world, holder["Holder"])):
            assert "delete the Secret" in advice
            assert not re.search("holders dismiss|remove the Secret from", advice)
        world.api.put(key_of(other), None)

        world.until(lambda: other not in str(world.holders()), 10)

    play(story)


def test_of_two_signers_with_one_token_a_dismissal_ends_only_the_named_one():
    def story(world):
        begin(world)
        configure(world, DB, MAIL)
        stop_signers(world)
        world.api.namespace_uids["caserver"] = world.api.new_uid()
        world.kubernetes.settings["secret"] = {WEB: SECRETS[WEB]}
        for signer in world.signers:
            signer.start()
        world.wait(30)
        stop_signers(world)

        assert dismiss(world, f"signer of secret {DB}") == ["db", "mail"]
        assert [holder["Service"] for holder in world.holders()["Blockers"]["Named"]] == ["web"]

    play(story)


def test_the_token_of_a_signer_with_one_secret_names_that_signer():
    def story(world):
        world.begin({WEB: SECRETS[WEB]}, [])
        stop_signers(world)

        assert dismiss(world, world.accessor) == ["web"]

    play(story)


def test_the_record_of_a_dismissal_tells_a_secret_from_its_signer():
    def story(world):
        begin(world)
        configure(world, WEB, DB)
        stop_signers(world)

        assert dismiss(world, f"secret {MAIL}") == ["mail"]
        assert dismiss(world, f"signer of secret {DB}") == ["db", "web"]

        trail = str(world.operator.call("GET", "/v1/operator/audit").json())
        assert {*re.findall(r"(signer of )?secret \w+/(mail)?", trail)} == {("", "mail"), ("signer of ", "")}

    play(story)


def test_a_secret_that_a_withdrawal_has_left_behind_keeps_its_own_remedy():
    def story(world):
        begin(world)
        stop_signers(world)
        world.may_harm = True
        world.revoke(service="web", force=True)

        found = world.holders()
        found["Holders"][0]["IsAtRisk"] = False  # as for a Secret that the servers know only by its leaf
        found["AtRisk"] -= 1

        advice = [check.remedy for check in world.warnings(found)]

        assert advice
        assert all("check that the signer runs" in each for each in advice)

    play(story)


@pytest.mark.parametrize(
    ("workload", "words"),
    [
        ("job/report", "let the pod shop/a finish"),
        ("deployment/web", "rollout restart deployment/web"),
        ("", "replace the pod shop/a"),
        ("deployment/web", "delete that Node"),
    ],
)
def test_the_remedy_for_a_copy_fits_its_workload(workload, words):
    finding = FullFinding("web", f"secret {WEB}", "NotLoaded", is_secret=True, pod="shop/a", workload=workload)

    assert words in str(words_of(finding)[1])


@pytest.mark.parametrize("reason", WORDS)
@pytest.mark.parametrize("workload", ["deployment/checkout-frontend", "job/nightly-report-29384756"])
def test_each_remedy_of_a_secret_fits_the_screen_of_status(reason, workload):
    pod = "team-payments/checkout-frontend-5c77457b4c-mmf25"
    finding = FullFinding("web", f"secret {WEB}", reason, presence="away", is_secret=True, pod=pod, workload=workload)

    for each in (finding, replace(finding, reason="Away", last_failure=reason)):
        assert len(str(words_of(each)[1])) <= 420
