"""``apply`` keeps one owner for a name, also if the leader has decided two requests at the same time."""

from itertools import product

import pytest
from msgspec.structs import replace

from caserver.server.audit.changes import described
from caserver.server.keys.sealed_values import SecretComparer
from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.claims import NO_GRANT
from caserver.server.state.machine.grants_apply import RENEWALS_MAX
from caserver.server.state.stored.commands import ExpireLeaves, RaiseLevel, RenewService, SetHost, SetServiceGrant
from caserver.server.state.stored.login import Claim, Host
from caserver.server.state.stored.model import ServiceGrant
from caserver.server.state.stored.results import Applied
from tests.testkit.builders.states import NOW, applied, initialized, issue
from tests.testkit.rigs.nodes import KEYRING

STATE = applied(initialized(), RaiseLevel(NOW, 3))


def for_service(name, *, shared=False):
    return SetServiceGrant(name, NOW, name, NO_GRANT, ServiceGrant((Claim(name, "n1", shared),)))


def for_host(name, *, shared=False):
    host = Host(name, "", ("db",), name.encode(), NOW, NOW + 60, claims=(Claim("db", "n1", shared),))
    return SetHost(name, NOW, host, b"", 0)


@pytest.mark.parametrize(("first", "second", "shared"), [*product(*[(for_service, for_host)] * 2, (False, True))])
def test_a_second_claim_must_be_shared(first, second, shared):
    _, result = apply(applied(STATE, first("db")), second("other", shared=shared))

    assert isinstance(result, Applied) == shared


def test_a_change_does_not_undo_one_that_it_has_not_seen():
    state = applied(STATE, for_service("db"))

    assert apply(state, SetServiceGrant("r", NOW, "db", NO_GRANT, ServiceGrant(ttl=600)))[0] is state


def test_an_expired_join_token_frees_its_names():
    state = applied(applied(STATE, for_host("h")), ExpireLeaves(NOW + 60))

    assert isinstance(apply(state, for_service("web"))[1], Applied)


def test_a_freed_name_is_remembered_as_long_as_earlier_leaves_live():
    state = applied(STATE, first := for_service("db"))
    state = applied(state, issue(state, "db", not_after=NOW + 900))
    state = applied(state, replace(first, request_id="r", at=0, former=first.grant, grant=NO_GRANT))

    assert [len(applied(state, ExpireLeaves(NOW + each)).grants.freed) for each in (900, 901)] == [1, 0]


@pytest.mark.slow
def test_only_the_latest_renewals_are_kept():
    state = STATE
    for number in range(RENEWALS_MAX + 1):
        state, _ = apply(state, RenewService(str(number), NOW, str(number)))

    assert sorted(map(int, state.grants.renewals)) == [*range(1, RENEWALS_MAX + 1)]


@pytest.mark.parametrize("command", [for_service("db", shared=True), for_host("h", shared=True)])
def test_the_audit_trail_has_the_names(command):
    line = described(command, STATE, applied(STATE, command), SecretComparer(KEYRING))

    assert line["changed"]["names"] == [None, ("db=n1 (shared)",)]
