"""The keys that a revocation bars."""

import pytest
from msgspec.structs import replace

from caserver.pki.key_marks import mark_of_serial
from caserver.server.state.machine.removals import removals_of
from caserver.server.state.stored.commands import BeginRevocation
from caserver.server.state.stored.model import Stolen
from tests.testkit.builders.states import NOW, applied, initialized, issue

SERIAL = 2**150 + 12345


@pytest.mark.parametrize("kind", ["service", "host", "token", "all"])
def test_only_a_stolen_service_bars_the_keys_of_the_service_with_its_name(kind):
    state = replace(initialized(), raised_to=BeginRevocation.level)
    state = applied(state, issue(state, "web", serial=SERIAL), issue(state, "db", serial=SERIAL // 3))

    after = applied(state, BeginRevocation("r", NOW, state.roots_index, Stolen(kind, "web"), ()))

    assert list(removals_of(after).leaf_keys or ()) == ([mark_of_serial(SERIAL)] if kind == "service" else [])
