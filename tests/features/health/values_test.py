"""Problems and expiries have values beside their sentences, at each cluster level. Nothing depends on their wording."""

import json

import pytest

from caserver.common.former_sentences.health import chains_code, details_in, expiry_kind, partner_domain
from caserver.common.problems import Details
from caserver.health.algorithms import check_bundle_form
from caserver.health.cluster import check_cleanups, check_problem, subjects_of
from caserver.health.issuer import check_issuer
from tests.features.health.site import FORMER, site_of
from tests.testkit.api.acl_world import get
from tests.testkit.api.revoking import read

LEVELS = pytest.mark.parametrize("options", [{}, {"releases": FORMER}], ids=["present level", "former level"])


@LEVELS
async def test_a_follower_names_a_distrusted_root_and_the_command_that_withdraws_it(options):
    async with site_of("n2", **options) as site:
        root = read(await get(site.world, "/v1/connect/ca/roots"))["ActiveRootID"]
        assert (await site.run(f"roots distrust {root}"))[0] == 0

        for path in ("/v1/status/ready", "/v1/operator/autopilot/health"):
            (problem,) = read(await get(site.world, path))["Degraded"]
            assert (problem["Subject"], problem["Command"]) == (root, f"caserver roots withdraw {root}")
        _, printed = await site.run("status -format=json")

    step = json.loads("{" + printed.partition("{\n")[2])["Next"]
    assert step.index("-dry-run") < step.index("then")
    assert f"caserver roots withdraw {root}" in step


@pytest.mark.slow
async def test_a_caller_that_cannot_read_the_revocation_is_told_to_wait_for_the_leader():
    async with site_of("n2") as site:
        await site.fleet.host("web-1")
        read(await site.fleet.ask({"service": "web", "finish": "true"}))
        for command in ("status", "doctor"):
            _, printed = await site.run(command, "")

            assert "wait for the leader" in " ".join(printed.split())
            assert "-continue" not in printed


@LEVELS
async def test_each_event_of_the_forecast_has_its_kind(options):
    async with site_of("n2", **options) as site:
        assert (await site.run("rotate"))[0] == 0
        events = read(await get(site.world, "/v1/connect/ca/forecast"))["Events"]

    assert {event["Kind"] for event in events} == {"Root", "FormerRoot", "CrossSigned", "HTTPSCertificate"}
    assert [event["Kind"] for event in events] == [expiry_kind(event["Subject"]) for event in events]


def test_the_values_of_a_problem_count_and_not_its_words():
    distrusted = {"Code": "RootDistrusted", "Reason": "run: withdraw bb", "Subject": "aa", "Command": "repair"}
    owed = {"Code": "CleanupOwed", "Reason": "cleanup 1 failed", "Subject": "2"}
    cleanups = [{"ID": name, "Provider": "vault", "Left": [], "Reason": "it waits"} for name in "12"]

    assert subjects_of("RootDistrusted", [distrusted, owed]) == {"aa"}
    assert check_problem("CA", distrusted).command == "repair"
    assert [check.remedy[-8:] for check in check_cleanups(cleanups, [owed])] == ["forget 1"]
    assert chains_code({"Code": "FormerRootsUnreached", "Remedy": "other words"}) == "FormerRootsUnreached"


@pytest.mark.parametrize(
    ("code", "reason", "details"),
    [
        ("CleanupOwed", "on n2: cleanup 3-ab failed and will be retried: run: it", Details(subject="3-ab")),
        ("CANotYetValid", "are right, run: caserver connect ca undo", Details(command="caserver connect ca undo")),
        ("CANotYetValid", "then run: caserver connect ca install-chain FILE", Details()),
        ("RotatedInFuture", "run: caserver connect ca undo; then repeat the change", Details()),
        ("RevocationUnfinished", "services still accept stolen leaves", Details()),
    ],
)
def test_the_command_of_an_older_server_counts_only_if_it_is_the_whole_repair(code, reason, details):
    assert details_in(code, reason) == details


def test_a_warning_becomes_a_finding_without_being_cut():
    url = "https://old:8501/a; b"
    issuer = {"URL": url, "Warnings": ["x; y"], "WarningCodes": [{"Code": "IssuerURLLost", "Values": {"url": url}}]}

    (lost,) = check_issuer(issuer)
    (bundle,) = check_bundle_form({"BundleProblem": "x; y", "BundleCause": "a; b", "BundleRemedy": "c"})

    assert f"{url} names no server" in lost.result
    assert (bundle.result, bundle.remedy) == ("a; b", "c")


def test_the_domain_of_a_partner_is_read_from_its_title_only_if_the_server_sends_none():
    assert partner_domain({"Holder": "nonsense", "Partner": "eu"}) == "eu"
    assert partner_domain({"Holder": "partner eu", "Partner": ""}) == partner_domain({"Holder": "partner eu"}) == "eu"
