"""Real answers have codes and values, and the derivation for older servers finds the same ones in their sentences."""

import pytest
import pytest_asyncio

from caserver.common.former_sentences.notes import derived, notes_of
from caserver.common.note_codes import NoteCode
from caserver.errors import COMMANDS
from caserver.server.holders.pods import OLD_ROOTS, Pod, PodReceipt, PodWait
from tests.testkit.api.acl_world import put
from tests.testkit.api.machines import joined, jwt_of, log_in, prove, set_up
from tests.testkit.api.partners import internet
from tests.testkit.api.revoking import fleet_of, read

MEMBERS = {"Stolen": "StolenCodes", "Steps": "StepCodes", "Warnings": "WarningCodes", "Effects": "EffectCodes"}


@pytest_asyncio.fixture
async def fleet():
    async with fleet_of(dev=False, leader="n2") as found:  # so each note passes through a frame
        yield found


def agreed(answer):
    """Check all notes of an answer, and return the values of those whose codes the derivation finds, too."""
    found = {}
    for texts in MEMBERS.keys() & answer.keys():
        for note in notes_of(answer[texts], answer[MEMBERS[texts]]):
            assert note.code is not NoteCode.OTHER, note
            assert set(note.values) - {COMMANDS} == set(note.code.value_names), note
            if derived(note).code is not NoteCode.OTHER:
                assert derived(note).key == note.key
                found[note.code] = derived(note).values
    return found


async def test_the_revocation_of_a_host_names_the_host_and_the_root(fleet):
    host = await fleet.host("web-1")
    root = fleet.state.active_root.id

    plan = agreed(read(await fleet.ask({"host": "web-1", "plan": "true"})))
    first = agreed(read(await fleet.ask({"host": "web-1"})))
    repeated = agreed(read(await fleet.ask({"host": "web-1"})))

    identity = {"kind": "host", "id": host.id, "name": "web-1"}
    assert plan["Stolen"] == first["DeleteStolen"] == repeated["Stolen"] == identity
    assert plan["ReplaceRoot"]["root"] == first["ReplaceRoot"]["root"] == plan["RemoveRoot"]["root"] == root
    assert "ConnectionsStayOpen" in first.keys() & repeated.keys()


async def test_the_revocation_of_a_service_names_it(fleet):
    await fleet.host("web-1")

    assert agreed(read(await fleet.ask({"service": "web"})))["RefuseKeys"] == {"service": "web"}


@pytest.mark.parametrize("has_jwts", [False, True])
async def test_the_revocation_of_all_roots_says_which_keys_end(fleet, has_jwts):
    read(await put(fleet.world, "/v1/connect/ca/rotate"))
    if has_jwts:
        read(await put(fleet.world, "/v1/connect/ca/jwt-issuer", {}))

    found = agreed(read(await fleet.ask({"all": "true", "plan": "true"})))

    assert (found["Stolen"]["kind"], found["DistrustRoot"]["replaces_jwt_keys"]) == ("all", has_jwts)


@pytest.mark.parametrize("subject", ["ci", "deploy at night, please"])
async def test_the_revocation_of_a_login_names_its_subject(fleet, subject):
    await set_up(fleet.world, "logins", MachineClaim=None)
    tokens = [read(await log_in(fleet.world, jwt_of(fleet.world, sub=subject), "logins")) for _ in range(2)]
    query = {"accessor-id": tokens[0]["AccessorID"], "plan": "true"}

    assert agreed(read(await fleet.ask(query)))["SubjectCanLogIn"] == {"subject": subject}
    barred = agreed(read(await fleet.ask({**query, "bar": "true"})))
    assert barred["BarSubject"] == {"subject": subject, "methods": ["logins"], "tokens": 1}


async def test_the_revocation_of_the_token_of_a_host_names_that_host(fleet):
    await set_up(fleet.world)
    key, _, host = await joined(fleet.world)
    token = read(await prove(fleet.world, key))

    assert agreed(read(await fleet.ask({"accessor-id": token["AccessorID"]})))["HostCanLogIn"] == {"host": host.id}


async def test_the_plan_of_a_rotation_has_a_code_for_each_step(fleet):
    plan = read(await put(fleet.world, "/v1/connect/ca/rotate?plan"))

    assert agreed(plan) == {}
    assert plan["StepCodes"][0] == {"Code": "GenerateRoot", "Values": {"key_type": "ec", "bits": 256}}


async def test_a_revocation_and_a_withdrawal_name_the_partners_that_confirm():
    async with internet() as net:
        us = await net.cluster("us")
        eu = await net.cluster("eu")
        agreed(read(await eu.add(us)))
        agreed(read(await us.add(eu)))

        revocation = agreed(read(await put(us.world, "/v1/connect/ca/revoke?all")))
        root = revocation["DistrustRoot"]["root"]
        withdrawal = agreed(read(await put(us.world, f"/v1/connect/ca/withdraw?root={root}&plan")))

    assert revocation["PartnersConfirm"] == withdrawal["PartnersDropRoot"] == {"partners": [eu.domain]}
    assert "BackUpAfterwards" in withdrawal


@pytest.mark.parametrize(
    ("workload", "cluster", "command", "target", "comment"),
    [
        ("deployment/web", "eu", "kubectl -n shop rollout restart", "deployment/web", "in eu"),
        ("", "", "# replace by hand:", "shop/web-1", ""),
    ],
)
def test_the_advice_for_pods_names_the_workloads_to_restart(workload, cluster, command, target, comment):
    pod = Pod("k8s", cluster, "shop", "web-1", "uid", workload, leaves=1)
    leaf = PodReceipt("web", 1, "aa", 1, 0, 3600, pod.holder, "", 0, 0, pod, refresh_at=600, anchor="aa")
    notes = (*PodWait.of([leaf], now=0).lines(), OLD_ROOTS)

    found = agreed({"Warnings": notes, "WarningCodes": [note.coded for note in notes]})

    assert found["RestartPods"] == {"command": command, "workloads": [target], "comment": comment}
    assert "PodsKeepOldRoots" in found


async def test_the_next_leader_gives_a_revocation_the_same_codes():
    async with fleet_of(dev=False, node="n2") as fleet:
        await fleet.host("web-1")
        await fleet.host("web-2")  # it does not follow, so the revocation stays unfinished
        read(await fleet.ask({"host": "web-1"}))
        before = read(await fleet.ask({"host": "web-1", "plan": "true"}))

        fleet.world.leader_log.step_down()
        fleet.world.log.become_leader()
        await fleet.pass_time(1)
        after = read(await fleet.ask({"host": "web-1", "plan": "true"}))

    assert {"Stolen", "RemoveRoot", "ConnectionsStayOpen"} <= agreed(after).keys()
    for member in ("StolenCodes", "StepCodes", "WarningCodes"):
        assert after[member] == before[member]
