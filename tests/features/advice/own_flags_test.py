"""A command that the command line advises reaches the servers that the present command has reached."""

import pytest

from tests.testkit.doubles.scripted import scripted_server
from tests.testkit.operator.terminal import typed


@pytest.mark.parametrize("command", ["roots", "connect ca roots"])
def test_the_search_for_a_leader_gets_the_flags(command):
    with scripted_server() as server:
        server.answers("No cluster leader", 500)
        flag = f"-http-addr={server.address}"
        printed = typed([*command.split(), flag], {}).text

    assert printed.endswith(f"Find out why: caserver doctor {flag}\n")


async def test_the_note_of_a_list_gets_the_flags(place):
    flag = "-http-addr={}:{}".format(*place.world.server.addresses[0])

    assert f"caserver roots -format=pem {flag} > roots.pem" in await place.run(f"caserver roots {flag}")
