"""The limits for partners. ``apply`` checks them again, because two requests can be decided at the same time."""

from msgspec.structs import replace

from caserver.server.state.machine.apply import apply
from caserver.server.state.stored.commands import AddPartner
from caserver.server.state.stored.federation import PARTNERS_MAX
from caserver.server.state.stored.level_numbers import FEDERATION_LEVEL
from caserver.server.state.stored.results import Applied, Reason
from tests.testkit.builders.partner_states import added_at, partner
from tests.testkit.builders.states import NOW, applied, initialized

STATE = replace(initialized(), raised_to=FEDERATION_LEVEL)


def add(state, domain):
    return AddPartner(f"add {domain} at {state.index}", NOW, added_at(state, domain), partner(domain))


def test_the_own_trust_domain_is_no_partner():
    after, result = apply(STATE, add(STATE, STATE.trust_domain))

    assert (after, result.reason) == (STATE, Reason.INVALID)


def test_a_full_list_of_partners_allows_only_replacements():
    full = applied(STATE, *(add(STATE, f"p{number}.example") for number in range(PARTNERS_MAX)))

    after, result = apply(full, add(full, "another.example"))

    assert (after, result.reason) == (full, Reason.INVALID)
    assert isinstance(apply(full, add(full, "p0.example"))[1], Applied)
