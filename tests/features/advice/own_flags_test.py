"""A command that the command line advises reaches the servers that the present command has reached."""

import pytest

from caserver.cli.frame.failures import worded
from caserver.cli.frame.own_flags import advising_with
from caserver.client import UnexpectedResponse
from caserver.errors import Conflict, ErrorCode
from caserver.remedies import run
from caserver.server.operations.request import Failure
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


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("roots renew-intermediate", "run: caserver rotate {}\n"),
        ("jwt-issuer rotate", "run: caserver jwt-issuer enable {}\n"),
        ("config set LeafKeyType=mldsa-65", "run: caserver config set PrivateKeyType=mldsa PrivateKeyBits=65 {}\n"),
    ],
)
async def test_the_remedy_in_a_refusal_gets_the_flags(place, line, advice):
    flag = "-http-addr={}:{}".format(*place.world.server.addresses[0])

    printed = await place.type([*line.split(), flag])

    assert printed.text.endswith(advice.format(flag))


def test_only_the_commands_that_an_error_lists_get_the_flags():
    error = Conflict('the name "`caserver rotate`" is barred').with_remedy(run("rotate"))
    error = error.with_remedy(run("hosts").then(run("readmit", "a b"))).with_code(ErrorCode.NAME_BARRED, name="a b")
    received = Failure.of(error).error

    with advising_with({"http-addr": "ca1:8500"}, ["http-addr"]):
        printed = worded(UnexpectedResponse(409, received.detail, code=received.code, values=received.values))

    assert printed == (
        'the name "`caserver rotate`" is barred; run `caserver hosts -http-addr=ca1:8500`; '
        "then run: caserver readmit 'a b' -http-addr=ca1:8500"
    )
