"""A Secret or a signer that is gone for good: the printed remedy works, and a dismissal ends only what it names."""

import re
import shlex
from datetime import UTC, datetime

import pytest
from msgspec.structs import replace

from caserver.client.client import ClientError
from caserver.health.holders import check_holders
from caserver.server.holders.findings import FullFinding
from caserver.server.holders.reasons import WORDS
from caserver.server.holders.remedies import words_of
from tests.sim.mesh.tls_secrets.kubernetes import Pod, key_of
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


def obey(world, advice):
    """Type the dismissal in a text."""
    (name,) = shlex.split(re.search(r"caserver holders dismiss ('[^']+'|\w+)", str(advice))[1])
    return dismiss(world, name)


def refusal(world, name):
    with pytest.raises(ClientError, match="nothing has changed") as caught:
        dismiss(world, name)
    return str(caught.value)


def warnings(world):
    checks = check_holders(world.holders(), datetime.fromtimestamp(world.loop.wall, UTC))
    return [check for check in checks if check.remedy]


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

        assert obey(world, warnings(world)[0].remedy) == ["db"]
        assert dismiss(world, f"secret {DB}") == []
        assert obey(world, warnings(world)[0].remedy) == ["mail"]

        configure(world, WEB)
        world.cluster.restart()
        world.wait(60)
        result = world.revoke(service="web")
        assert (result["RootIDs"], warnings(world)) == ([], [])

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

        assert (world.revoke()["RootIDs"], warnings(world)) == ([], [])
        assert "may still" not in world.told[-1]

    play(story)


@pytest.mark.parametrize("reason", WORDS)
@pytest.mark.parametrize("workload", ["deployment/checkout-frontend", "job/nightly-report-29384756"])
def test_each_remedy_of_a_secret_fits_the_screen_of_status(reason, workload):
    pod = "team-payments/checkout-frontend-5c77457b4c-mmf25"
    finding = FullFinding("web", f"secret {WEB}", reason, presence="away", is_secret=True, pod=pod, workload=workload)

    for each in (finding, replace(finding, reason="Away", last_failure=reason)):
        assert len(str(words_of(each)[1])) <= 420
