"""The tokens of a real snapshot have the permissions that Consul 1.8.7 gave them, or none."""

from datetime import UTC, datetime

import pytest

from caserver.acl.permissions import Caller
from caserver.config.acl_settings import ACLSettings
from caserver.node import archive
from caserver.text.fields import Secret
from tests.testkit.builders.states import restores
from tests.testkit.doubles.fakes import FakeLog, ManualClock, SeededEntropy
from tests.testkit.programs.consul_tokens import ASKED, KEPT, LEFT_OUT, SNAPSHOT, secret_of, stored_verdicts
from tests.testkit.rigs.assembled import agent_settings, assembled
from tests.unit.consul_snapshot.takeover_test import KEYRING, first_state, taken_from


def permits(default_policy):
    """Return a function that says whether a token has a permission after the takeover."""
    with SNAPSHOT.open("rb") as file:
        clock = ManualClock(datetime.fromtimestamp(archive.unpack(file)[0].saved_at, UTC))
    log, config = FakeLog(), agent_settings(acl=ACLSettings(enabled=True, default_allow=default_policy == "allow"))
    for command in restores(first_state(taken_from(SNAPSHOT.read_bytes()))):
        log.commit(command)
    gate = assembled(log, keyring=KEYRING, clock=clock, entropy=SeededEntropy(), config=config).gate
    return lambda name, permission: gate.refusal(Caller(name and Secret(secret_of(name))), permission) is None


@pytest.mark.parametrize("default_policy", ["deny", "allow"])
def test_a_token_has_the_permissions_that_it_had_in_consul_or_none(default_policy):
    has = permits(default_policy)

    def allowed(name):
        return " ".join(asked for asked, (_, _, permission) in ASKED.items() if has(name, permission))

    assert {name: allowed(name) for name in KEPT} == stored_verdicts(default_policy)
    assert {allowed(name) for name in (None, *LEFT_OUT)} == {""}
