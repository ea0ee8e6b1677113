"""A host that has joined after the backup, and whose agent calls the restored cluster."""

from pathlib import Path

import pytest

from caserver.client.join_file import read_join
from tests.features.advice.hands import steal
from tests.testkit.api.lost_hosts import LateMachine, lose
from tests.testkit.operator.obeying import DOCTOR, STATUS, GaveUp, Hand, Operator

NEVER_REVOKED = "was never revoked"


async def restored(place, directory):
    await lose(place.fleet, late := LateMachine(directory / "late"))
    await late.keep_calling(place.fleet)
    await place.wait(5)
    return late


def installing(place, late):
    async def install():
        late.is_running = False  # its agent now has a token
        place.callers.append(await late.join(place.fleet, read_join(Path("db.join")).secret.reveal()))

    return Hand("caserver install -join-file=db.join -service=db", install)


@pytest.mark.parametrize("look", [STATUS, DOCTOR])
async def test_the_machine_joins_again(place, tmp_path, look):
    late = await restored(place, tmp_path)
    operator = Operator(place, installing(place, late), facts=[NEVER_REVOKED])

    await operator.repair(look)

    assert operator.typed[-1] == "caserver invite -service=db -out=db.join"


async def test_nobody_joins_a_machine_that_may_be_revoked(place, tmp_path):
    late = await restored(place, tmp_path)

    with pytest.raises(GaveUp, match="no condition of the advice is true"):
        await Operator(place, installing(place, late)).repair(DOCTOR)


async def test_a_revocation_announces_the_damage_and_the_join_repairs_it(place, tmp_path):
    await steal(place)
    late = await restored(place, tmp_path)

    for line in ("caserver revoke -host=thief -dry-run", "caserver revoke -host=thief -skip-away"):
        assert "backup lacks: db at 127.0.0.1" in " ".join((await place.run(line)).split())

    assert "Healthy" not in (await place.type(["status"])).text
    await Operator(place, installing(place, late), facts=[NEVER_REVOKED]).repair(DOCTOR)
