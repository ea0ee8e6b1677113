"""A withdrawn company's root returns on request, when every intermediate that the cluster held below it has expired."""

import asyncio
from dataclasses import replace

import pytest
import pytest_asyncio
from msgspec import UNSET, structs

from caserver.common.environment import epoch_seconds
from caserver.common.text.times import format_time
from caserver.errors import InvalidArchive, InvalidConfig
from caserver.pki.certificates import describe
from caserver.pki.keys import pkcs8_pem
from caserver.server.acl.permissions import Caller
from caserver.server.api.documents.ca import Roots
from caserver.server.audit.changes import described
from caserver.server.authority.rotation.barred_roots import checked_restore, require_not_barred
from caserver.server.authority.rotation.returning_root import terms_of
from caserver.server.keys.sealed_values import SecretComparer
from caserver.server.operations.ca import DistrustRoot, Effect, InstallChain, RotateRoot, UndoRotation, WithdrawRoot
from caserver.server.state.machine.codec import decode_state, encode_state
from caserver.server.state.machine.removals import bar_roots, barred_roots, remember_chain, withdrawn_ids
from caserver.server.state.machine.restore_apply import restored_state
from caserver.server.state.stored.commands import ActivateRoot, BeginReturn
from caserver.server.state.stored.model import BELOW_MAX, CAState
from tests.testkit.builders.company import Company, uris
from tests.testkit.doubles.fakes import FakeLog, settle
from tests.testkit.rigs.below_company import URI, csr, install, refusals
from tests.testkit.rigs.external_provider import VAULT_A, put, scene
from tests.testkit.rigs.nodes import DAY, KEYRING, active, build_node, running

FLAG = "install-chain -allow-withdrawn-root"


@pytest_asyncio.fixture
async def node():
    async with running(build_node(FakeLog())) as found:
        yield found


@pytest.fixture
def company(node):
    return Company.root(node.clock.now())


async def passes(node, seconds):
    """Skip the hours between, in which maintenance finds nothing to do."""
    node.clock.jump(seconds)
    await node.clock.advance(0)


def today(node, company):
    return replace(company, now=node.clock.now())


async def give(node, intermediate, *above):
    """Configure an intermediate whose key the test knows, as a thief would."""
    chain = "".join((intermediate.pem, *above))
    config = {"PrivateKey": pkcs8_pem(intermediate.key).reveal(), "RootCert": chain, "AllowRootCertWithoutURI": True}
    return await node.configure(config)


async def theft(node):
    root = active(node)
    await node.change(DistrustRoot())
    return await node.execute(Caller(), WithdrawRoot(root.id))


async def request(node, company, *above, starts=0, days=365, **options):
    signed = today(node, company).sign(await csr(node), starts=starts, days=days)
    return InstallChain("".join((signed, company.pem, *above)), **{"allow_withdrawn_root": True, **options})


async def back(node, company, *above, **options):
    return await node.change(await request(node, company, *above, **options))


def date(company, days):
    return format_time(int(company.now.timestamp()) + days * DAY)


def as_of_level_2(state):
    """Return the state without the history that level 3 records."""
    return structs.replace(state, removals=structs.replace(state.removals, given_roots=UNSET))


async def test_the_root_returns_only_on_request_and_after_the_date(node, company):
    issuing = company.below()
    await install(node, issuing, company.pem, days=30)
    root = active(node)
    await install(node, issuing, company.pem, days=10)
    distrusted = await node.change(DistrustRoot())
    planned = await node.execute(Caller(), WithdrawRoot(root.id, dry_run=True))
    for plan in (distrusted, planned, await node.execute(Caller(), WithdrawRoot(root.id))):
        assert any("gives up" in each and date(company, 30) in each and FLAG in each for each in plan.warnings)

    await passes(node, 30 * DAY)
    for allowed in (True, UNSET):
        with pytest.raises(InvalidConfig, match=f"after {date(company, 30)}.*{FLAG}"):
            await back(node, issuing, company.pem, allow_withdrawn_root=allowed)
    await passes(node, 1)
    with pytest.raises(InvalidConfig, match=FLAG):
        await back(node, issuing, company.pem, allow_withdrawn_root=UNSET)
    plan = await back(node, issuing, company.pem, dry_run=True)
    assert root.id in barred_roots(node.state)
    assert not any("release 0.2.0" in each for each in plan.warnings)  # no such agent is there

    assert (await back(node, issuing, company.pem)).effect is Effect.ROTATE
    assert (active(node).id, await refusals(node)) == (root.id, [])
    assert (await install(node, today(node, issuing), company.pem)).effect is Effect.RENEW
    await node.change(RotateRoot())
    assert await refusals(node) == []
    await node.change(UndoRotation())
    assert active(node).id == root.id


async def test_the_withdrawal_of_a_root_that_the_company_has_cross_signed_warns_too(node, company):
    await install(node, company)
    await node.change(RotateRoot())

    warnings = (await theft(node)).warnings

    assert any(f"gives up the external root {describe(company.pem).id}" in each for each in warnings)


async def test_a_clock_that_is_ahead_cannot_end_the_wait(node, company):
    await install(node, company, days=10)
    await theft(node)
    await passes(node, 20 * DAY)

    with pytest.raises(InvalidConfig, match="check the clocks"):
        await back(node, company, starts=-15)


async def test_a_stolen_key_stays_barred_and_unlisted_after_the_return(node, company):
    stolen, other = company.below("Mesh", days=10), Company.root(company.now, "Other")
    await give(node, stolen, company.pem)
    await theft(node)
    await passes(node, 11 * DAY)
    await back(node, company)

    for signer in (company, other):
        with pytest.raises(InvalidConfig, match="stays barred"):
            await give(node, replace(stolen, pem=signer.cross_sign(stolen.pem)), signer.pem)
    served = {pem for root in Roots.of(node.state).roots for pem in root.intermediate_certs or ()}
    assert stolen.pem not in served
    assert not any(describe(pem).not_after < epoch_seconds(node.clock) for pem in served)


async def test_a_second_theft_bars_the_root_again(node, company):
    await install(node, company, days=10)
    await theft(node)
    await passes(node, 11 * DAY)
    await back(node, company, days=10)
    await theft(node)

    with pytest.raises(InvalidConfig, match=date(company, 21)):
        await back(node, company)
    await passes(node, 11 * DAY)
    await back(node, company)
    assert await refusals(node) == []


@pytest.mark.parametrize("first", ["the same certificate", "another certificate"])
async def test_an_intermediate_from_an_earlier_time_below_the_root_counts(node, company, first):
    earlier = company if first == "the same certificate" else Company.root(company.now, key=company.key)
    await install(node, earlier, days=300)
    await node.change(RotateRoot())
    await passes(node, 11 * DAY)
    assert len(node.state.roots) == 1
    await install(node, today(node, company), days=10)
    await theft(node)
    await passes(node, 11 * DAY)

    with pytest.raises(InvalidConfig, match=date(company, 300)):
        await back(node, company)


async def test_an_issuing_ca_whose_key_the_cluster_held_counts(node, company):
    issuing = company.below(days=300)
    await give(node, issuing, company.pem)
    await install(node, issuing, company.pem, days=10)
    await theft(node)

    assert format_time(terms_of(node.state, company.pem).after) == date(company, 300)


async def test_an_intermediate_in_vault_counts():
    node, server = scene()
    async with running(node):
        await put(node, VAULT_A, ForceWithoutCrossSigning=True)
        company = Company.root(node.clock.now())
        mesh = company.below(days=40)
        # The fake makes no chains, so the command that the real provider leads to is applied here.
        root = structs.replace(active(node), id=describe(company.pem).id, pem=company.pem, below=(mesh.pem,))
        state = bar_roots(remember_chain(node.state, root, (mesh.pem,)), [root])

        terms = terms_of(state, company.pem)
        assert (format_time(terms.after), terms.never) == (date(company, 40), "")
        assert "held the key of the root" in terms_of(state, server.roots["root-a"][0][1]).never


@pytest.mark.parametrize("order", ["before", "after"])
async def test_a_root_whose_key_the_cluster_held_never_returns(node, company, order):
    steps = [lambda: give(node, company), lambda: install(node, company, days=10)]
    for step in steps if order == "before" else reversed(steps):
        await step()
    assert any("never returns" in each for each in (await theft(node)).warnings)
    await passes(node, 11 * DAY)

    for root in (company, Company.root(company.now, key=company.key)):
        with pytest.raises(InvalidConfig, match="has held the key of the root itself"):
            await back(node, root)


async def test_a_root_that_has_cross_signed_another_barred_root_waits_for_that_certificate(node, company):
    following = Company.root(company.now, "Next")
    await install(node, company, days=10)
    await install(node, following, company.cross_sign(following.pem, days=50), days=100)
    await theft(node)
    await passes(node, 11 * DAY)

    with pytest.raises(InvalidConfig, match="has cross-signed the distrusted root"):
        await back(node, company)
    await passes(node, 40 * DAY)
    await back(node, company)


async def test_more_intermediates_than_a_root_lists_all_count(node, company):
    await install(node, company, days=300)
    state, root = node.state, active(node)
    for _ in range(BELOW_MAX):
        chain = (company.below(days=10).pem,)
        root = root.with_below(*chain)
        state = structs.replace(remember_chain(state, root, chain), roots=(root,))
    state = structs.replace(bar_roots(state, [root]), roots=())

    terms = terms_of(state, company.pem)
    assert (format_time(terms.after), terms.never) == (date(company, 300), "")
    assert f"only {BELOW_MAX}" in terms_of(as_of_level_2(state), company.pem).never


@pytest.mark.parametrize("names", [{}, uris(URI)], ids=["of the company", "made for this cluster"])
async def test_a_root_that_was_withdrawn_at_level_2_is_judged_by_its_chains(node, names):
    company = Company.root(node.clock.now(), **names)
    await install(node, company.below(), company.pem, days=10)
    await theft(node)

    terms = terms_of(as_of_level_2(node.state), company.pem)

    assert (format_time(terms.after), bool(terms.never)) == (date(company, 10), bool(names))
    assert not terms_of(node.state, company.pem).never


@pytest.mark.slow
async def test_no_order_of_restores_undoes_the_latest_withdrawal_or_return(node, company):
    states = [node.state]
    for _ in range(2):
        await back(node, company, days=10)
        root, states = active(node), [*states, node.state]
        await node.change(DistrustRoot())
        states.append(node.state)
        await node.execute(Caller(), WithdrawRoot(root.id))
        states.append(node.state)
        await passes(node, 11 * DAY)
    await back(node, company)
    states, now = (
        [decode_state(b"".join(encode_state(each))) for each in (*states, node.state)],
        epoch_seconds(node.clock),
    )

    for number, newer in list(enumerate(states))[2:]:
        for older in states[:number]:
            for state, snapshot in ((newer, older), (older, newer)):
                after = checked_restore(state, snapshot, node.log.leadership, now)
                assert after.active_root.signing_key_id == newer.active_root.signing_key_id
                assert barred_roots(after).keys() == barred_roots(newer).keys()
                assert withdrawn_ids(after) == withdrawn_ids(newer)
                assert terms_of(after, company.pem) == terms_of(newer, company.pem)

    foreign = structs.replace(states[-1], cluster_id="another")
    with pytest.raises(InvalidArchive, match="stays barred"):
        checked_restore(foreign, structs.replace(states[1], roots=(states[1].active_root,)), node.log.leadership, now)
    anew = restored_state(CAState(raised_to=3), states[-1], now)
    require_not_barred(anew, company.pem, now, chain=(company.below().pem,))


async def test_an_intermediate_that_a_restore_has_lost_counts(node, company):
    backup = node.state
    await install(node, company, days=300)

    restored = restored_state(node.state, backup, epoch_seconds(node.clock))

    assert restored.root(describe(company.pem).id) is None
    assert format_time(terms_of(restored, company.pem).after) == date(company, 300)


async def test_the_next_leader_completes_a_return_and_the_audit_trail_names_it(node, company):
    await install(node, company, days=10)
    await theft(node)
    await passes(node, 11 * DAY)
    wanted, root_id = await request(node, company), describe(company.pem).id
    node.log.hold(ActivateRoot)
    change = asyncio.ensure_future(node.change(wanted))
    await settle()
    announced = decode_state(b"".join(encode_state(node.state)))
    assert root_id in barred_roots(announced)

    async with running(build_node(node.log.elsewhere("b"), clock=node.clock, seed=2)) as following:
        following.log.become_leader()
        await settle()
        node.log.release()
        await asyncio.gather(change, return_exceptions=True)
        assert (active(following).id, await refusals(following)) == (root_id, [])
        assert root_id not in barred_roots(following.state)
    begin = BeginReturn("r", 0, 0, 0, announced.change.configuration, readmits=announced.change.readmits)
    assert described(begin, announced, announced, SecretComparer(KEYRING))["readmitted"] == (root_id,)


async def test_an_intermediate_below_another_root_of_the_same_issuing_ca_counts(node, company):
    issuing, other = company.below(), Company.root(company.now, "Other")
    await install(node, replace(issuing, pem=other.cross_sign(issuing.pem)), other.pem, days=300)
    await node.change(RotateRoot())
    await passes(node, 11 * DAY)
    await install(node, today(node, company), days=10)
    await theft(node)
    await passes(node, 11 * DAY)

    with pytest.raises(InvalidConfig, match=date(company, 300)):
        await back(node, issuing, company.pem)
