"""No revocation withdraws a root before another one has replaced it."""

from msgspec.structs import replace

from caserver.server.operations.ca import Revoke
from caserver.server.state.stored.model import Revocation
from tests.unit.server.authority.examples import Servers, states


async def test_not_even_force_may_withdraw_the_active_root():
    full = (await states()).full
    state = replace(full, revocation=Revocation((), (full.active_root.id,), (), 0, is_open=True))

    report = await Servers(state).ask(Revoke(None, dry_run=True, force=True))

    assert report.steps
    assert not report.may_withdraw
