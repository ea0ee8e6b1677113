"""No change to ML-DSA happens before the holders have tried its chains."""

import asyncio
import json
from datetime import UTC, datetime

import pytest
import pytest_asyncio
from cryptography import x509

from caserver.pki.certificates import is_issued_by, load_certificate, read_all, uri_sans
from caserver.server.internode.releases import Release
from caserver.server.state.machine.apply import apply
from caserver.server.state.stored.commands import SetTrial
from tests.features.post_quantum.rig import CA, EC, MLDSA, NEW, OLD, able_fleet, configure, key_of, to_mldsa, with_trial
from tests.testkit.api.acl_world import MASTER, get, put, stored_by
from tests.testkit.api.revoking import read
from tests.testkit.api.world import closed
from tests.testkit.rigs.nodes import operator_root


@pytest_asyncio.fixture
async def fleet():
    async with able_fleet() as found:
        yield found


def decisive(state):
    return state.roots, state.configuration, state.grants, state.change, state.trial, state.ca_epoch


def trials(fleet):
    return sum(isinstance(each, SetTrial) and each.is_open for each, _ in fleet.world.leader_log.entries)


async def test_a_mesh_that_accepts_gets_the_new_root_and_old_holders_accept_new_leaves(fleet):
    web, db = await fleet.agent("web-1"), await fleet.agent("db-1", "db")

    plan = read(await configure(fleet, MLDSA))
    await web.follow()

    assert plan["Trial"] == {
        "Root": "mldsa-65",
        "Leaves": [],
        "Accepting": ["db", "web"],
        "Refusing": [],
        "Unchecked": [],
    }
    assert plan["Effects"][:2] == ["Trial of chains with an mldsa-65 root:", "  accept     db, web"]
    assert (fleet.state.active_root.key_type, fleet.state.active_root.key_bits) == ("mldsa", 65)
    assert key_of(web.chain) == ("ec", 256)
    assert db.accepts(web.chain)
    assert web.accepts(db.chain)
    assert not fleet.state.trial


@pytest.mark.quick(cases=2)
@pytest.mark.parametrize("verdict", ["Refuses", "NotOffered", "OldLibrary"])
@pytest.mark.parametrize("query", ["", "allow-unchecked&force=true", "allow-refusal=web"])
async def test_a_refusal_names_the_service_and_changes_nothing(fleet, verdict, query):
    await fleet.agent("web-1")
    await fleet.agent("old-1", "legacy")
    before = decisive(fleet.state)

    answer = await configure(fleet, MLDSA, query, {"legacy": verdict})

    assert answer.status == 400
    assert "refuse     legacy on host old-1" in answer.text
    assert "add -allow-refusal=legacy" in answer.text
    assert ("names services that have not refused: web" in answer.text) == ("web" in query)
    assert (
        "works with OpenSSL 3.5 and later and with Go 1.27; it fails with OpenSSL 3.0, Go 1.26, Java 17" in answer.text
    )
    assert decisive(fleet.state) == before


@pytest.mark.parametrize("verdict", ["Accepts", "NotOffered"])
async def test_the_result_warns_of_failures_beyond_the_handshake(fleet, verdict):
    await fleet.agent("db-1", "db")

    text = (await configure(fleet, MLDSA, "", {"db": verdict})).text

    assert (text.count("channel_binding=disable"), text.count("HTTP header"), text.count("Envoy")) == (1, 1, 0)


async def test_one_refusing_holder_outweighs_the_others_of_its_service(fleet):
    _, old = await fleet.agent("web-1"), await fleet.agent("web-2")

    plan = read(await configure(fleet, MLDSA, "plan", {old.id: "Refuses"}))

    assert plan["Trial"]["Accepting"] == []
    assert [(each["Service"], each["Holders"][0][:10]) for each in plan["Trial"]["Refusing"]] == [("web", "host web-2")]
    assert plan["Faults"]


async def test_a_refusal_is_overridden_by_its_name_with_a_warning(fleet):
    await fleet.agent("old-1", "legacy")

    plan = read(await configure(fleet, MLDSA, "allow-refusal=legacy,typo", {"legacy": "Refuses"}))

    assert fleet.state.active_root.key_type == "mldsa"
    assert plan["Warnings"] == [
        "these services have refused the trial: legacy; if they fail with the new chains, run: caserver rotate undo",
        "-allow-refusal names services that have not refused: typo",
    ]


async def silent(fleet):
    (await fleet.agent("db-1", "db")).is_running = False


async def without_reports(fleet):
    await fleet.host("db-1", "db")


async def from_an_earlier_trial(fleet):
    agent = await fleet.agent("db-1", "db")
    assert read(await configure(fleet, MLDSA, "plan"))["Trial"]["Accepting"] == ["db"]
    agent.is_running = False


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(
    ("prepare", "verdict", "reason"),
    [
        (silent, "", "its agent did not answer the trial"),
        (from_an_earlier_trial, "", "its agent did not answer the trial"),
        (without_reports, "", "it sends no reports"),
        (lambda fleet: fleet.agent("db-1", "db"), "NoCheck", "its agent has no `check` for it"),
        (lambda fleet: fleet.agent("db-1", "db"), "NoRequest", "the program asks for no client certificate"),
        (lambda fleet: fleet.agent("db-1", "db"), "OfALaterRelease", "its agent did not answer the trial"),
    ],
)
async def test_an_unchecked_service_needs_the_flag(fleet, prepare, verdict, reason):
    await prepare(fleet)

    refused = await configure(fleet, MLDSA, "allow-refusal=db", {"db": verdict})
    assert (refused.status, fleet.state.active_root.key_type) == (400, "ec")
    assert "unchecked  db on host db-1" in refused.text
    assert reason in refused.text
    assert "`caserver doctor -trial=mldsa-65 -tls`; then add -allow-unchecked" in refused.text

    plan = read(await configure(fleet, MLDSA, "allow-unchecked", {"db": verdict}))
    assert [each["Service"] for each in plan["Trial"]["Unchecked"]] == ["db"]
    assert fleet.state.active_root.key_type == "mldsa"


async def test_a_program_that_reads_the_spiffe_bundle_counts_as_unchecked(fleet):
    await get(fleet.world, "/.well-known/spiffe-bundle", token="")

    answer = await configure(fleet, MLDSA)

    assert answer.status == 400
    assert "has lately read /.well-known/spiffe-bundle" in answer.text


async def test_a_bundle_endpoint_stops_the_change_whatever_the_flags(fleet):
    await fleet.agent("web-1", extra={"ServesBundle": True})

    answer = await configure(fleet, MLDSA, "allow-unchecked&allow-refusal=web")

    assert (answer.status, fleet.state.active_root.key_type) == (400, "ec")
    assert "these bundle endpoints would lose trust: web" in answer.text


async def test_a_dry_run_makes_the_trial_and_foresees_the_size_of_the_chain(fleet):
    web = await fleet.agent("web-1")
    before = decisive(fleet.state)

    plan = read(await configure(fleet, MLDSA, "plan"))
    assert (plan["Trial"]["Accepting"], decisive(fleet.state)) == (["web"], before)

    done = await to_mldsa(fleet)
    size = sum(len(each.tbs_certificate_bytes) + len(each.signature) + 20 for each in read_all(web.chain))
    assert plan["Rotation"]["ChainBytes"] == pytest.approx(size, abs=100)
    assert done["Rotation"]["ChainBytes"] == pytest.approx(size, abs=100)


@pytest.mark.slow
async def test_only_a_new_algorithm_needs_a_trial(fleet):
    await fleet.agent("web-1")
    await to_mldsa(fleet)

    for answer in (
        await with_trial(fleet, "PUT", f"{CA}/rotate"),
        await with_trial(fleet, "PUT", f"{CA}/undo"),
        await with_trial(fleet, "PUT", f"{CA}/distrust"),
        await configure(fleet, {"LeafCertTTL": "24h"}),
        await configure(fleet, EC),
    ):
        assert "Trial" not in read(answer)
    assert trials(fleet) == 1


@pytest.mark.slow
async def test_another_parameter_set_and_an_undo_to_mldsa_need_a_trial(fleet):
    await fleet.agent("web-1")
    await to_mldsa(fleet)
    assert (await configure(fleet, {"PrivateKeyBits": 87}, verdicts={"web": "Refuses"})).status == 400
    read(await with_trial(fleet, "PUT", f"{CA}/undo"))

    refused = await with_trial(fleet, "PUT", f"{CA}/undo", verdicts={"web": "Refuses"})
    assert (refused.status, fleet.state.active_root.key_type) == (400, "ec")

    read(await with_trial(fleet, "PUT", f"{CA}/undo?allow-refusal=web", verdicts={"web": "Refuses"}))
    assert fleet.state.active_root.key_type == "mldsa"


async def test_a_rotation_during_the_trial_goes_first_and_voids_it(fleet):
    await fleet.agent("web-1")

    async def distrust():
        read(await put(fleet.world, f"{CA}/distrust"))

    answer = await configure(fleet, MLDSA, meanwhile=distrust)

    assert (answer.status, answer.text) == (409, "the CA has changed during the trial; repeat the command")
    assert [each.key_type for each in fleet.state.roots] == ["ec", "ec"]


async def test_the_chains_of_a_trial_lead_to_the_active_root_and_admit_nobody(fleet):
    web, seen = await fleet.agent("web-1"), []
    root = load_certificate(fleet.state.active_root.pem)

    async def look():
        seen.append(read(await get(fleet.world, f"{CA}/trial", web.token))["Trial"])
        assert (await get(fleet.world, f"{CA}/roots")).headers["X-Caserver-Trial"] == fleet.state.trial

    await configure(fleet, MLDSA | {"LeafKeyType": "mldsa-44"}, "plan", meanwhile=look)

    ((tried,), control) = seen[0]["Leaves"], seen[0]["Control"]
    for each, keys in ((tried, [("mldsa", 44), ("mldsa", 65)]), (control, [("ec", 256), ("ec", 256)])):
        leaf, link = read_all(each["Chain"])
        assert [key_of(each["Chain"]), key_of(each["Chain"].partition("-----END CERTIFICATE-----\n")[2])] == keys
        assert is_issued_by(leaf, link)
        assert is_issued_by(link, root)
        assert (leaf.not_valid_after_utc.year, uri_sans(leaf)[0].split("/", 3)[3]) == (2000, "caserver/trial")
        assert not leaf.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
        assert not web.accepts(each["Chain"])
        assert each["Key"].splitlines()[1].encode() not in stored_by(fleet.world)
    assert read(await get(fleet.world, f"{CA}/trial", web.token)) == {"Trial": None}
    assert "X-Caserver-Trial" not in (await get(fleet.world, f"{CA}/roots")).headers


async def test_a_server_with_an_old_library_stops_the_change_before_any_trial():
    async with able_fleet(tls_library=lambda: OLD) as fleet:
        answer = await configure(fleet, MLDSA, "allow-unchecked&force=true")

        assert (answer.status, trials(fleet), fleet.state.active_root.key_type) == (400, 0, "ec")
        assert "n1 has OpenSSL 3.0.0: install caserver from its package" in answer.text


async def test_a_server_that_does_not_answer_stops_the_change():
    async with able_fleet(dev=False) as fleet:
        answer = await configure(fleet, MLDSA, "allow-unchecked")

        assert (answer.status, fleet.state.active_root.key_type) == (400, "ec")
        assert "n2 does not answer: start it, or remove it" in answer.text


async def test_a_server_that_loses_mldsa_later_still_revokes_and_warns():
    libraries = [NEW]
    async with able_fleet(tls_library=lambda: libraries[-1]) as fleet:
        await to_mldsa(fleet)
        libraries.append(OLD)

        plan = read(await put(fleet.world, f"{CA}/distrust"))

        assert fleet.state.active_root.key_type == "mldsa"
        assert any("n1 has OpenSSL 3.0.0, so it checks ML-DSA chains without TLS" in each for each in plan["Warnings"])


@pytest.mark.parametrize(
    ("method", "path", "document"),
    [
        ("PATCH", "configuration", {"Config": MLDSA}),
        ("PATCH", "configuration", {"Config": {"LeafKeyType": "ec"}}),
        ("PATCH", "configuration?allow-unchecked", {"Config": {}}),
        ("PUT", "service/web", {"KeyType": "ec"}),
        ("PUT", "trial?root=mldsa-65", None),
    ],
)
async def test_a_cluster_with_an_older_server_refuses_with_the_remedy(method, path, document):
    releases = {"n1": Release("0.4.0", 4), "n2": Release("0.3.0", 3), "n3": Release("0.4.0", 4)}
    async with able_fleet(dev=False, releases=releases) as fleet:
        assert fleet.state.level == 3

        answer = await with_trial(fleet, method, f"{CA}/{path}", document)

        assert answer.status == 409
        assert "needs cluster level 4, but the cluster is at level 3: upgrade n2 (0.3.0)" in answer.text


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"PrivateKeyType": "mldsa"}, "PrivateKeyBits: 256 does not fit an ML-DSA key; use 44, 65 or 87"),
        ({"PrivateKeyType": "ml-dsa"}, 'Config.PrivateKeyType: "ml-dsa" is not known; use "ec", "rsa" or "mldsa"'),
        ({"LeafKeyType": "mldsa"}, '"mldsa" is not known; use ec, mldsa-44, mldsa-65 or mldsa-87'),
        ({"LeafKeyType": "mldsa-65"}, "ML-DSA leaves need an ML-DSA root"),
        (MLDSA | operator_root("ec-256"), "only a generated root can have an ML-DSA key"),
    ],
)
async def test_a_wrong_setting_is_refused_with_its_remedy(fleet, settings, text):
    answer = await configure(fleet, settings)

    assert (answer.status, trials(fleet)) == (400, 0)
    assert text in answer.text
    assert "must be either" not in answer.text


@pytest.mark.parametrize(("verdict", "kind"), [("Refuses", "Refusing"), ("", "Unchecked")])
async def test_every_process_of_a_holder_counts(fleet, verdict, kind):
    first = await fleet.reporting(await fleet.token(), is_transient=True)
    second = await fleet.sibling(first, "b")
    second.id, second.is_running = "second", bool(verdict)

    trial = read(await configure(fleet, MLDSA, "plan", {"second": verdict}))["Trial"]

    assert (trial["Accepting"], [each["Service"] for each in trial[kind]]) == ([], ["web"])


async def test_holders_that_the_servers_have_forgotten_are_not_taken_for_accepting(fleet):
    (await fleet.agent("web-1")).is_running = False
    await get(fleet.world, "/v1/agent/connect/ca/leaf/db")
    fleet.restart_servers()

    trial = read(await configure(fleet, MLDSA, "plan"))["Trial"]

    assert (trial["Accepting"], [each["Service"] for each in trial["Unchecked"]]) == ([], ["db", "web", "(unknown)"])


async def test_a_second_trial_does_not_replace_the_open_one(fleet):
    await fleet.agent("web-1")
    seen = []

    async def ask_again():
        body = b'{"Config": {"PrivateKeyType": "mldsa", "PrivateKeyBits": 44}}'
        seen.append((await fleet.world.fetch("PATCH", f"{CA}/configuration", {"X-Consul-Token": MASTER}, body)).status)

    read(await configure(fleet, MLDSA, meanwhile=ask_again))

    assert (seen, fleet.state.active_root.key_bits) == ([409], 65)


async def test_a_trial_does_not_count_for_other_key_types(fleet):
    await fleet.agent("web-1")
    await to_mldsa(fleet, LeafKeyType="mldsa-65")
    read(await put(fleet.world, f"{CA}/undo"))

    async def end_the_setting():
        body = b'{"Config": {"LeafKeyType": "ec"}}'
        read(await fleet.world.fetch("PATCH", f"{CA}/configuration", {"X-Consul-Token": MASTER}, body))

    answer = await configure(fleet, MLDSA, "allow-unchecked", meanwhile=end_the_setting)

    assert (answer.status, answer.text) == (409, "the CA has changed during the trial; repeat the command")


async def test_the_trial_of_a_root_has_a_chain_for_each_key_type_that_it_brings_back(fleet):
    await fleet.agent("web-1")
    await to_mldsa(fleet, LeafKeyType="mldsa-65")
    read(await with_trial(fleet, "PUT", f"{CA}/service/db?allow-unchecked", {"KeyType": "mldsa-44"}))
    read(await put(fleet.world, f"{CA}/undo"))
    seen = []

    async def look():
        seen.extend(read(await get(fleet.world, f"{CA}/trial"))["Trial"]["Leaves"])

    await with_trial(fleet, "PUT", f"{CA}/undo?plan", meanwhile=look)

    assert [key_of(each["Chain"]) for each in seen] == [("mldsa", 44), ("mldsa", 65)]


async def test_the_late_end_of_a_former_trial_leaves_the_present_one_open(fleet):
    state, _ = apply(fleet.state, SetTrial(1, "present", is_open=True))

    assert apply(state, SetTrial(2, "former", is_open=False))[0].trial == "present"


@pytest.mark.slow
@pytest.mark.parametrize("node", ["n1", "n2"], ids=["at the leader", "through a follower"])
async def test_a_client_that_leaves_during_the_trial_cancels_the_change(node):
    validity = datetime(2020, 1, 1, tzinfo=UTC), datetime(2040, 1, 1, tzinfo=UTC)  # with it, all servers run
    async with able_fleet(dev=False, node=node, certificate=validity) as fleet:
        (await fleet.agent("web-1")).is_running = False
        body = json.dumps({"Config": MLDSA})
        head = f"PATCH {CA}/configuration?allow-unchecked HTTP/1.1\r\nHost: 127.0.0.1\r\nX-Consul-Token: {MASTER}\r\n"
        reader, writer = await asyncio.open_connection(*fleet.world.server.addresses[0])
        writer.write(f"{head}Content-Length: {len(body)}\r\n\r\n{body}".encode())
        await fleet.world.leader_log.changed(lambda state, _: bool(state.trial), False)

        writer.write_eof()
        ending = asyncio.ensure_future(reader.read())
        while not (await asyncio.wait([ending], timeout=0.002))[0]:
            await fleet.world.clock.advance(0.5)
        await closed(writer)
        await fleet.world.clock.advance(60)

        assert ending.result().endswith(b"the client closed its connection during the trial")
        assert (bool(fleet.state.trial), fleet.state.active_root.key_type) == (False, "ec")
        read(await configure(fleet, MLDSA, "allow-unchecked"))
        assert (trials(fleet), fleet.state.active_root.key_type) == (2, "mldsa")


async def test_a_refusal_of_root_and_leaves_together_names_the_way_back_from_the_root(fleet):
    await fleet.agent("old-1", "legacy")
    settings, query = MLDSA | {"LeafKeyType": "mldsa-65"}, "allow-unchecked&allow-refusal=legacy"

    plan = read(await configure(fleet, settings, query, {"legacy": "Refuses"}))

    assert plan["Warnings"][-1].endswith("run: caserver rotate undo")
