"""Partners from standard bundle endpoints and files, and the sequence number of our own bundle."""

import asyncio
import json
import ssl
from itertools import pairwise

import pytest
import pytest_asyncio

from caserver.pki import tls
from caserver.server.authority.download import SET_MAX
from caserver.server.authority.federation.endpoints import FETCH_MAX, FETCH_MIN, over_network
from caserver.server.authority.federation.refresh import FAILING_FOR, RESTLESS_EVERY
from caserver.server.state.machine.federation_apply import refresh_partner
from caserver.server.state.machine.restore_apply import restored_state
from caserver.server.state.stored.commands import RefreshPartner
from caserver.server.state.stored.federation import PARTNERS_MAX
from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.results import Refused
from tests.testkit.api.acl_world import get, put
from tests.testkit.api.bundle_endpoints import BUNDLE, EU, NEXT, OTHER, SERVER, WEB, document, endpoint, serve
from tests.testkit.api.partners import internet
from tests.testkit.api.revoking import read
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.doubles.partners import Domain


@pytest_asyncio.fixture
async def net():
    async with internet() as found:
        yield found


@pytest.mark.parametrize(("hint", "seconds"), [(None, FETCH_MAX), (1, FETCH_MIN), (300, 75), (10**6, FETCH_MAX)])
async def test_an_endpoint_is_fetched_four_times_for_each_hint_within_bounds(net, hint, seconds):
    us, asked = await net.cluster("us"), serve(net, document(EU, spiffe_refresh_hint=hint))
    read(await us.add(**WEB))

    await net.clock.advance(seconds + 1)

    assert asked[-1] - asked[-2] == seconds


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (document(NEXT, spiffe_sequence=6), "has fallen from 7 to 6"),
        ("<html>\x1b[31m", "is not a SPIFFE bundle"),
        ('{"roots": []}', "is not a SPIFFE bundle"),
        ('{"keys": [{"use": "x509-svid", "kty": "EC", "x5c": ["AAAA"]}]}', "not a readable certificate"),
    ],
)
async def test_a_bad_answer_leaves_the_last_good_bundle(net, text, reason):
    us = await net.cluster("us")
    serve(net, document(EU, spiffe_sequence=7, spiffe_refresh_hint=10))
    read(await us.add(**WEB))

    serve(net, text)
    await net.clock.advance(FAILING_FOR + 2 * FETCH_MIN)
    problem = (await us.problems())["PartnerBundleStale"]
    assert (us.foreign_roots, reason in problem, "hush" in problem) == ({EU.root}, True, False)

    serve(net, document(NEXT, spiffe_sequence=8))
    await net.clock.advance(FETCH_MIN)
    assert (us.foreign_roots, await us.problems()) == ({NEXT.root}, {})


async def test_a_bundle_without_keys_ends_all_trust(net):
    us = await net.cluster("us")
    serve(net, document(EU))
    read(await us.add(**WEB))

    serve(net, document())
    await net.clock.advance(FETCH_MAX)

    assert us.foreign_roots == set()


async def test_chains_are_not_shortened_before_other_programs_have_had_time_for_the_new_root(net):
    us = await net.cluster("us")
    serve(net, document(EU))
    read(await us.add(**WEB))
    path = f"/v1/connect/ca/withdraw?shorten&root={us.state.active_root.id}"
    await us.do("distrust")
    await net.clock.advance(5)

    assert (await put(us.world, f"{path}0", None)).status == 400
    early = await put(us.world, path, None)
    assert (early.status, early.headers["Retry-After"]) == (429, "70")

    await net.clock.advance(70)
    assert read(await put(us.world, path, None))["Effect"] == "store"


async def test_roots_of_another_trust_domain_get_a_warning(net):
    us = await net.cluster("us")

    answer = read(await us.add(TrustDomain="eu.exmaple", Profile="file", Bundle=document(EU)))

    assert "belong to the trust domain eu.example" in answer["Warnings"][0]


async def test_revoke_gives_other_programs_the_time_of_a_refresh_hint(net):
    us = await net.cluster("us")
    serve(net, document(EU))
    read(await us.add(**WEB))
    await us.host("web-1")

    report = read(await us.ask({"service": "web"}))

    assert report["ReissueSeconds"] > read(await get(us.world, BUNDLE))["spiffe_refresh_hint"] == 60
    assert any("eu.example confirm nothing" in each for each in report["Warnings"])


@pytest.mark.parametrize("is_partner", [True, False])
async def test_revoke_warns_once_of_a_program_that_fetches_our_bundle(net, is_partner):
    us = await net.cluster("us")
    serve(net, document(EU))
    if is_partner:
        read(await us.add(**WEB))
    await us.host("web-1")
    read(await get(us.world, "/.well-known/spiffe-bundle", token=""))

    report = read(await us.ask({"service": "web"}))

    assert str(report["Warnings"]).count("confirm nothing") == 1


@pytest.mark.parametrize("profile", ["file", "caserver"])
async def test_revoke_warns_of_readers_that_the_warning_about_a_partner_does_not_cover(net, profile):
    us = await net.cluster("us")
    if profile == "file":
        read(await us.add(TrustDomain="eu.example", Profile="file", Bundle=document(EU)))
    else:
        eu = await net.cluster("eu")
        read(await eu.add(TrustDomain=us.domain, Profile="file", Bundle=us.state.active_root.pem))
        read(await us.add(eu))
    await us.host("web-1")
    read(await get(us.world, "/.well-known/spiffe-bundle", token=""))

    assert "other programs fetch our SPIFFE bundle" in str(read(await us.ask({"service": "web"}))["Warnings"])


@pytest.mark.parametrize(
    ("leaf", "first", "refusal"),
    [
        (EU.leaf(SERVER), EU, ""),
        (EU.leaf("spiffe://eu.example/web"), EU, "the server is spiffe://eu.example/web"),
        (EU.leaf(SERVER, is_ca=True), EU, "that of a CA"),
        (OTHER.leaf(SERVER), EU, "give its present bundle"),
        (EU.leaf(SERVER), NEXT, "certificate verify failed"),
    ],
)
async def test_https_spiffe_accepts_only_the_named_server_under_the_bundle(leaf, first, refusal):
    context = tls.server_context(leaf.chain_pem, leaf.key, require_client=False)
    async with endpoint(context, document(EU, NEXT, spiffe_sequence=1)) as (us, url):
        members = {"Profile": "https_spiffe", "EndpointID": SERVER, "Bundle": document(first, spiffe_sequence=5)}

        answer = await us.add(TrustDomain="eu.example", URL=f"{url}/moved", **members)

        assert (answer.status, refusal in answer.text) == (400 if refusal else 200, True), answer.text
        assert refusal or us.foreign_roots == {EU.root, NEXT.root}


async def test_https_spiffe_verifies_an_endpoint_of_a_third_domain_with_the_bundle_of_that_domain():
    leaf = OTHER.leaf("spiffe://other.example/server")
    async with endpoint(tls.server_context(leaf.chain_pem, leaf.key, require_client=False), document(EU)) as (us, url):
        wanted = {"TrustDomain": "eu.example", "Profile": "https_spiffe", "URL": url, "EndpointID": leaf.spiffe_id}
        assert "no root of other.example" in (await us.add(**wanted)).text
        read(await us.add(**wanted, EndpointCA=OTHER.bundle.pem))

        read(await us.add(TrustDomain="other.example", Profile="file", Bundle=OTHER.bundle.pem, Services=[]))
        read(await us.add(**wanted, Replace=True))


@pytest.mark.quick(cases=2)
@pytest.mark.parametrize(
    ("host", "path", "size", "refusal"),
    [
        ("127.0.0.1", "/moved", 0, ""),
        ("other.test", "/", 0, "certificate verify failed"),
        ("127.0.0.1", "/plain", 0, "without https"),
        ("127.0.0.1", "/", SET_MAX, ""),
        ("127.0.0.1", "/", 4 * SET_MAX, "more than 1024 KiB"),
    ],
)
async def test_https_web_verifies_the_host_name_and_has_limits(tmp_path, host, path, size, refusal):
    authority, context = WebCA(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    pair = authority.issue("server", hosts=(host,))
    context.load_cert_chain(pair.cert, pair.key)
    async with endpoint(context, document(EU) + " " * size) as (us, url):
        assert "-endpoint-ca" in (await us.add(**WEB | {"URL": url + path})).text

        answer = await us.add(**WEB | {"URL": url + path}, EndpointCA=authority.file.read_text())

        assert (answer.status, refusal in answer.text) == (400 if refusal else 200, True), answer.text


async def test_parameters_must_fit_the_profile(net):
    us = await net.cluster("us")
    mistakes = {
        "begins with https://": [WEB | {"URL": "http://127.0.0.1/"}, WEB | {"URL": "https://user@eu.test/"}],
        "needs a URL": [WEB | {"URL": ""}],
        "takes no URL": [WEB | {"Profile": "file"}],
        "(-endpoint-id)": [WEB | {"Profile": "https_spiffe"}, WEB | {"EndpointID": SERVER}],
        "(-bundle)": [WEB | {"Profile": "https_spiffe", "EndpointID": SERVER}, WEB | {"Bundle": document(EU)}],
        "no usable root or key": [{"TrustDomain": "eu.example", "Profile": "file", "Bundle": document()}],
        "certificates in PEM": [WEB | {"EndpointCA": "x"}],
        "single dots": [WEB | {"TrustDomain": each} for each in ("../x", ".", "a b", "eu.example/web")],
        "no partner may speak": [WEB | {"TrustDomain": f"spiffe://{us.domain.upper()}"}],
        "with its Profile": [WEB | {"Profile": None}, WEB | {"Profile": "caserver"}],
    }
    for text, documents in mistakes.items():
        for each in documents:
            answer = await us.add(**each)
            assert (answer.status, text in answer.text) == (400, True), answer.text


async def test_the_number_of_partners_has_a_limit(net):
    us = await net.cluster("us")
    file = {"Profile": "file", "Bundle": EU.bundle.pem}
    for number in range(PARTNERS_MAX):
        read(await us.add(TrustDomain=f"p{number}.example", **file))

    assert "which is the limit" in (await us.add(TrustDomain="more.example", **file)).text
    read(await us.add(TrustDomain="p0.example", Replace=True, **file))


async def test_a_file_is_reported_when_its_roots_end_soon_or_it_comes_from_a_backup(net):
    us, eu = await net.cluster("us"), await net.cluster("eu")
    read(await us.add(TrustDomain=eu.domain, Profile="file", Bundle=(await get(eu.world, BUNDLE)).text))
    assert (us.foreign_roots, await us.problems()) == (eu.roots, {})

    new = await net.cluster("us", number=9)
    await new.restore(await us.backup())
    assert "came from a backup" in (await new.problems())["PartnerBundleStale"]
    net.clock.jump(eu.state.active_root.not_after - net.clock.now().timestamp() - 29 * 86400)
    assert "the roots of its file end" in (await us.problems())["PartnerBundleStale"]


async def sequence(side):
    return read(await get(side.world, BUNDLE))["spiffe_sequence"]


async def test_our_sequence_number_rises_through_every_kind_of_restore(net):
    us = await net.cluster("us")
    backup, saved, numbers = await us.backup(), us.state, [await sequence(us)]

    async def note(side):
        numbers.append(await sequence(side))
        await net.clock.advance(1)

    for path in ("rotate", "jwt-issuer", "jwt-issuer/rotate"):
        await us.do(path)
        await note(us)
    await us.restore(backup)
    await note(us)
    started_empty = await net.cluster("us", number=9)
    await started_empty.restore(backup)
    await note(started_empty)

    log = started_empty.world.log  # now as with -restore, which has no clock
    log.step_down()
    log._shared.machine.state = restored_state(CAState(raised_to=HIGHEST_LEVEL), saved, 0)
    assert (await started_empty.world.fetch("GET", f"{BUNDLE}?stale", advance=10)).status == 503
    log.become_leader()
    await note(started_empty)

    assert numbers == sorted(set(numbers))


@pytest.mark.parametrize("has_partner", [True, False], ids=["partner", "JWT-SVIDs"])
async def test_the_number_outlasts_lost_entries_and_a_lagging_server_does_not_answer(net, has_partner):
    us = (await net.pair())[0] if has_partner else await net.cluster("us")
    if not has_partner:
        await us.do("jwt-issuer")
        await net.clock.advance(1)
    log, older = us.world.log, us.state
    await us.do("rotate")
    highest = await sequence(us)

    log.step_down()
    log._shared.machine.state = older
    assert (await us.world.fetch("GET", BUNDLE, advance=10)).status == 500
    log.become_leader()
    await net.clock.advance(1)

    assert await sequence(us) > highest


async def test_replacing_a_source_does_not_undo_a_change_of_the_services(net):
    us, gate = await net.cluster("us"), asyncio.Event()
    serve(net, document(EU))
    read(await us.add(**WEB, Services=["web", "db"]))

    async def slow(_url):
        await gate.wait()
        return document(EU).encode()

    net.hosts["eu.test"] = slow
    adding = asyncio.ensure_future(us.add(**WEB, Services=None, Replace=True))
    await net.clock.advance(1)
    await us.do("partner/eu.example", {"Services": ["web"]})
    gate.set()

    assert (read(await adding)["Warnings"], us.partner.services) == ([], ("web",))


async def test_a_fetch_from_a_replaced_source_is_not_stored(net):
    us = await net.cluster("us")
    serve(net, document(EU))
    read(await us.add(**WEB))
    former = us.partner
    read(await us.add(TrustDomain="eu.example", Profile="file", Bundle=document(NEXT), Replace=True))

    state, result = refresh_partner(us.state, RefreshPartner(0, "eu.example", former.added_at, former.bundle, None))

    assert (state, type(result)) == (us.state, Refused)


@pytest.mark.slow
async def test_a_bundle_that_keeps_changing_is_fetched_less_often(net):
    us, asked = await net.cluster("us"), []

    async def answer(_url):
        asked.append(net.clock.monotonic())
        return document((EU, NEXT)[min(len(asked), 15) % 2], spiffe_refresh_hint=1).encode()

    net.hosts["eu.test"] = answer
    read(await us.add(**WEB))
    await net.clock.advance(1000)

    pauses = [round(later - earlier) for earlier, later in pairwise(asked)]
    assert (pauses[5], pauses[13], pauses[-1]) == (FETCH_MIN, RESTLESS_EVERY, FETCH_MIN)


async def test_the_query_of_a_url_stays_out_of_errors():
    leaf = EU.leaf(SERVER)
    context = tls.server_context(leaf.chain_pem, leaf.key, require_client=False)
    async with endpoint(context, document(EU)) as (us, url):
        members = {"Profile": "https_spiffe", "EndpointID": SERVER, "Bundle": document(EU)}

        answer = await us.add(TrustDomain="eu.example", URL=f"{url}/broken?key=hush", **members)

    assert (answer.status, "hush" in answer.text) == (400, False)


async def test_an_unverified_server_cannot_send_the_leader_elsewhere():
    leaf = EU.leaf(SERVER)
    async with endpoint(tls.server_context(leaf.chain_pem, leaf.key, require_client=False), "") as (_, url):
        with pytest.raises(ValueError, match="status 302"):
            await over_network(f"{url}/moved", tls.unverified_context())


async def test_a_withdrawal_arrives_beside_an_unusable_root_but_such_a_root_alone_changes_nothing(net):
    us, unusable = await net.cluster("us"), Domain("eu..example")
    serve(net, document(EU))
    read(await us.add(**WEB))

    for domains, expected in (([unusable], EU), ([unusable, NEXT], NEXT)):
        serve(net, document(*domains))
        await net.clock.advance(2 * FETCH_MAX)
        assert us.foreign_roots == {expected.root}
        assert "malformed alternative name" in (await us.problems())["PartnerBundleStale"]
    assert "hush" not in json.dumps(await us.listed())


@pytest.mark.parametrize("other_faults", [0, 3])
async def test_an_unusable_root_stops_an_addition_and_is_named_among_other_faults(net, other_faults):
    us = await net.cluster("us")
    foreign = [Domain(f"other{number}.example") for number in range(other_faults)]
    serve(net, document(EU, *foreign, Domain("eu..example")))

    answer = await us.add(**WEB)

    assert answer.status == 400
    assert "malformed alternative name" in answer.text
