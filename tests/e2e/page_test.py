"""The page at ``/ui/`` in a real browser, on three real servers with ACLs on."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, Route, expect

from caserver.client import Client, ClientSettings
from caserver.pki.host_proof import make_proof
from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from tests.testkit.builders.company import Company
from tests.testkit.keys import private_key
from tests.testkit.processes.cluster import ACL_SETTINGS, MANAGEMENT, Cluster, Node, run_cli, wait_for
from tests.testkit.processes.first_root import without_vault
from tests.testkit.processes.workload_agent import WorkloadAgent
from tests.testkit.programs.browser import CHROMIUM, check_accessibility, new_page, running_browser

pytestmark = [pytest.mark.story, pytest.mark.skipif(CHROMIUM is None, reason="needs Debian's package chromium")]

SERVICES = 40
ROOTS = "/v1/connect/ca/roots"
ROTATE = "/v1/connect/ca/rotate"
REVOKE = "/v1/connect/ca/revoke"
CHECKS = "/v1/operator/checks"
WORKING = re.compile("^(Healthy|Working)")
NEWEST = {"Cache-Control": "must-revalidate"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    settings = {"acl": ACL_SETTINGS, "snapshot": {"dir": str(tmp_path_factory.mktemp("backups"))}}
    with Cluster(tmp_path_factory.mktemp("page"), settings=settings).start_ready() as found:
        for number in range(SERVICES):
            found.nodes[0].get(f"/v1/agent/connect/ca/leaf/service-{number:02}", token=MANAGEMENT).json()
        yield found


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with running_browser() as found:
        yield found


@contextmanager
def opened(browser: Browser, node: Node, *, log_in: bool = True, token: str = MANAGEMENT) -> Iterator[Page]:
    """Open the page; no script may fail, and the policy may block nothing."""
    faults: list[str] = []
    page = new_page(browser)
    page.on("pageerror", lambda error: faults.append(str(error)))
    page.on("console", lambda message: faults.append(message.text) if "Policy" in message.text else None)
    page.goto(f"{node.url}/ui/")
    if log_in:
        page.get_by_role("button", name="Log in").click()
        page.get_by_label("ACL token").fill(token)
        page.keyboard.press("Enter")
        expect(page.get_by_role("button", name="Log out")).to_be_visible()
    yield page
    page.close()
    assert not faults


def test_without_a_token_only_public_facts_are_shown(cluster: Cluster, browser: Browser) -> None:
    with opened(browser, cluster.nodes[1], log_in=False) as page:
        expect(page.get_by_role("heading", level=1)).to_have_text("This server is ready")
        expect(page.get_by_role("region", name="Roots")).to_contain_text("active")
        expect(page.get_by_role("region", name="Services")).to_be_hidden()
        check_accessibility(page)

        page.get_by_role("button", name="Log in").focus()
        page.keyboard.press("Enter")
        check_accessibility(page)
        page.keyboard.type("00000000-aaaa-0000-0000-000000000000")
        page.keyboard.press("Enter")
        expect(page.get_by_role("alert")).to_have_text("This token is unknown or has expired.")


def test_the_login_does_not_blame_a_token_before_the_first_root(tmp_path, browser: Browser) -> None:
    with without_vault(tmp_path, "n1") as rootless, opened(browser, rootless.leader(), log_in=False) as page:
        page.get_by_role("button", name="Log in").click()
        page.get_by_label("ACL token").fill(MANAGEMENT)
        page.keyboard.press("Enter")
        expect(page.locator("#door-fault")).to_contain_text("no first root yet")


def test_the_page_forgets_the_token_at_logout(cluster: Cluster, browser: Browser) -> None:
    with opened(browser, cluster.nodes[1]) as page:
        assert page.evaluate("[localStorage.length, sessionStorage.length, document.cookie]") == [0, 0, ""]
        page.get_by_role("button", name="Log out").click()
        expect(page.get_by_role("button", name="Log in")).to_be_visible()


def test_the_head_shows_the_verdict_of_the_servers(cluster: Cluster, browser: Browser) -> None:
    node = cluster.nodes[1]
    with opened(browser, node) as page:
        title = page.get_by_role("heading", level=1)

        def agrees() -> bool | None:
            """Ask anew each time: the verdict may change while the page loads."""
            report = node.get(CHECKS, token=MANAGEMENT).json()
            shown = title.inner_text(), page.locator("[data-code]").count()
            return shown == (report["Headline"].rstrip("."), len(report["Findings"])) or None

        wait_for("the verdict of the servers on the page", agrees)
        expect(title).to_have_class("warn")
        expect(page.locator("[data-code=NotForProduction][data-severity=warning]")).to_contain_text(["not serve HTTPS"])
        expect(page.locator("#lead")).to_contain_text("is due in")

        page.get_by_role("button", name="Log out").click()
        expect(page.locator("[data-code]")).to_have_count(0)


def test_services_can_be_searched(cluster: Cluster, browser: Browser) -> None:
    with opened(browser, cluster.nodes[1]) as page:
        services = page.get_by_role("region", name="Services")
        expect(services).to_contain_text(f"1–15 of {SERVICES}")
        services.get_by_role("searchbox").fill("service-3")
        expect(services).to_contain_text("1–10 of 10")
        expect(services.get_by_role("rowheader").first).to_have_text("service-30")


def test_only_a_current_answer_gives_the_tone_also_for_an_unknown_code(cluster: Cluster, browser: Browser) -> None:
    def answer(verdict: str, *findings: object) -> None:
        document = {"Verdict": verdict, "Headline": verdict, "Findings": findings, "NotChecked": []}
        page.route(f"**{CHECKS}", lambda route: route.fulfill(json=document))
        let_time_pass(10)
        expect(title).to_have_text(verdict)

    def let_time_pass(seconds: int) -> None:
        page.clock.set_system_time(page.evaluate("Date.now()") / 1000 + seconds)

    node = cluster.nodes[0]
    finding = {
        "Code": "Later",
        "Name": "servers",
        "Subject": node.name,
        "Result": f"{node.name} is <i>odd</i>",
        "Remedy": "look",
    }
    with opened(browser, node) as page:
        title = page.get_by_role("heading", level=1)
        listed = page.locator("[data-code=Later]")
        row = page.get_by_role("region", name="Servers").get_by_role("row", name=node.name)
        for verdict, severity, tone in (("unknown", "pending", "warn"), ("problem", "failure", "bad")):
            answer(verdict, finding | {"Severity": severity})
            expect(listed).to_have_attribute("data-severity", severity)
            expect(listed).to_contain_text("<i>odd</i>")
            for element in (title, listed, row):
                expect(element).to_have_class(tone)
        answer("healthy")
        expect(title).to_have_class("")

        unanswered = list[Route]()
        page.route(f"**{CHECKS}", lambda route: unanswered.append(route))  # noqa: PLW0108 - Playwright takes no builtin
        with page.expect_request(f"**{CHECKS}"):
            let_time_pass(120)
        expect(title).to_have_text("Checking")
        unanswered[0].fulfill(status=500, body="out of order")
        expect(title).to_have_text("Unknown: could not check the CA")
        expect(title).to_have_class("warn")


def test_an_unfinished_upgrade_is_a_hint_beside_the_servers(cluster: Cluster, browser: Browser) -> None:
    def unfinished(route: Route) -> None:
        route.fulfill(json={**route.fetch().json(), "Level": 1, "Hint": "the upgrade is not finished"})

    with opened(browser, cluster.nodes[0]) as page:
        servers = page.get_by_role("region", name="Servers")
        expect(servers).to_contain_text(f"cluster level {HIGHEST_LEVEL}")
        page.route("**/v1/operator/upgrade*", unfinished)
        expect(servers).to_contain_text("The upgrade is not finished.")
        expect(page.get_by_role("heading", level=1)).to_have_text(WORKING)
        page.unroute_all(behavior="wait")


def test_the_last_backup_and_its_failure_are_shown(cluster: Cluster, browser: Browser) -> None:
    node = cluster.nodes[0]

    def failing(route: Route) -> None:
        problem = {"Code": "BackupOverdue", "Reason": f"{node.name} cannot write a backup"}
        route.fulfill(json={**route.fetch().json(), "Degraded": [problem]})

    wait_for("a backup", lambda: node.get("/v1/connect/ca/status", token=MANAGEMENT).json()["Backups"]["LastAt"])
    with opened(browser, node) as page:
        servers = page.get_by_role("region", name="Servers")
        expect(servers).to_contain_text(re.compile(rf"Last automatic backup on {node.name}: .* ago\."))
        page.route("**/v1/status/ready", failing)
        expect(servers).to_contain_text(f"Automatic backups fail on {node.name}. Last good one: ")
        page.unroute_all(behavior="wait")


@pytest.mark.parametrize(
    ("facts", "why"),
    [
        ({"Kind": "", "Permission": "login on a host"}, "unknown host or invalid proof"),
        ({"Kind": "", "Permission": "login on cloud"}, "invalid JWT for cloud"),
        ({"Kind": "HostLogin", "Permission": "nonsense"}, "unknown host or invalid proof"),
        ({"Kind": "JWTLogin", "Permission": "nonsense", "AuthMethod": "cloud"}, "invalid JWT for cloud"),
    ],
)
def test_a_refused_login_and_an_automatic_step_read_as_such(cluster: Cluster, browser: Browser, facts, why) -> None:
    def refused(route: Route) -> None:
        found = route.fetch().json()
        entry = {**found["Entries"][0], "Allowed": False, **facts}
        route.fulfill(json={**found, "Entries": [entry]})

    def automatic(route: Route) -> None:
        found = route.fetch().json()
        route.fulfill(json={**found, "Events": [{**found["Events"][0], "Automatic": True, "Action": "Renew it"}]})

    with opened(browser, cluster.nodes[0]) as page:
        page.route("**/v1/operator/audit*", refused)
        page.route("**/v1/connect/ca/forecast*", automatic)
        expect(page.get_by_role("region", name="Audit")).to_contain_text(f"refused: {why}")
        expect(page.get_by_role("region", name="Upcoming")).to_contain_text("caserver will renew it")
        page.unroute_all(behavior="wait")


def test_a_long_issuer_stays_in_its_column(cluster: Cluster, browser: Browser) -> None:
    issuer = "Example" * 9
    intermediate = Company.root(datetime.now(UTC), issuer).below()

    def with_chain(route: Route) -> None:
        found = route.fetch().json()
        route.fulfill(json={**found, "Roots": [{**found["Roots"][0], "IntermediateCerts": [intermediate.pem]}]})

    with opened(browser, cluster.nodes[0]) as page:
        page.route("**/v1/connect/ca/roots*", with_chain)
        page.reload()
        cell = page.get_by_role("region", name="Roots").get_by_role("cell", name=issuer)
        assert cell.evaluate("cell => cell.scrollWidth <= cell.clientWidth")
        page.unroute_all(behavior="wait")


def test_every_link_of_a_chain_is_called_cross_signed(tmp_path: Path, browser: Browser) -> None:
    with Cluster(tmp_path, ["n1"], dev=True).start_ready() as cluster:
        node = cluster.nodes[0]
        for _ in range(2):
            node.get("/v1/agent/connect/ca/leaf/web", headers=NEWEST).json()
            node.put(ROTATE).json()
        assert max(len(each["IntermediateCerts"] or ()) for each in node.get(ROOTS).json()["Roots"]) == 2
        with opened(browser, node, log_in=False) as page:
            expect(page.locator("#roots .chain th")).to_have_text(["cross-signed certificate"] * 3)


def test_a_token_without_the_permission_for_hosts_sees_the_features_in_use(cluster: Cluster, browser: Browser) -> None:
    node = cluster.nodes[0]
    node.put("/v1/acl/policy", {"Name": "look", "Rules": 'operator = "read"'}, token=MANAGEMENT).json()
    token = node.put("/v1/acl/token", {"Policies": [{"Name": "look"}]}, token=MANAGEMENT).json()["SecretID"]
    with opened(browser, node, token=token) as page:
        expect(page.get_by_role("region", name="Hosts")).to_contain_text("needs the permission acl:read")
        expect(page.get_by_role("region", name="Audit")).to_contain_text("Set policy")
        expect(page.get_by_role("region", name="Audit")).not_to_contain_text("look")
        expect(page.get_by_role("heading", level=1)).to_have_text("Unknown: could not check the hosts")

        asked: list[str] = []
        page.on("request", lambda request: asked.append(request.url))
        for _ in range(2):  # a whole round of requests
            with page.expect_request("**/v1/operator/upgrade*"):
                pass
        assert not [each for each in asked if re.search("partners|jwt-issuer|hosts", each)]
        for name in ("Partners", "JWT-SVIDs"):
            expect(page.get_by_role("region", name=name)).to_be_hidden()


def test_a_change_is_planned_before_it_is_applied(cluster: Cluster, browser: Browser) -> None:
    with opened(browser, cluster.nodes[1]) as page:
        configuration = page.get_by_role("region", name="Configuration")
        configuration.get_by_role("button", name="Plan a change").click()
        apply = configuration.get_by_role("button", name="Apply")
        expect(configuration).to_contain_text("No change yet")
        expect(apply).to_be_disabled()

        draft = configuration.get_by_label("New configuration")
        draft.fill(draft.input_value().replace('"72h"', '"24h"'))
        expect(configuration.get_by_role("group", name="Plan")).to_contain_text("LeafCertTTL72h 24h")
        check_accessibility(page)
        apply.click()
        expect(configuration.get_by_role("definition").filter(has_text="24h")).to_be_visible()
        expect(page.locator("#draft")).to_have_value("")  # it may hold secrets
        expect(page.get_by_role("region", name="Audit")).to_contain_text("changed the configuration: LeafCertTTL")


def test_an_expiry_in_ten_years_needs_no_action(cluster: Cluster, browser: Browser) -> None:
    with opened(browser, cluster.nodes[0]) as page:
        upcoming = page.get_by_role("region", name="Upcoming")
        expect(upcoming).to_contain_text("To replace the root")
        expect(upcoming.get_by_role("columnheader").first).to_have_text("By hand")


def test_the_audit_says_who_did_what_and_folds_automatic_steps(tmp_path: Path, browser: Browser) -> None:
    with Cluster(tmp_path, ["n1"], dev=True, settings={"acl": {"enabled": True}}).start_ready() as cluster:
        node = cluster.nodes[0]
        token = node.put("/v1/acl/bootstrap").json()["SecretID"]
        node.put("/v1/acl/join-token", {"Services": ["web"]}, token=token).json()
        node.put("/v1/acl/token", {"Description": "web"}, token=token).json()
        with opened(browser, node, token=token) as page:
            expect(page.get_by_role("region", name="Audit")).to_contain_text("none refused")  # nor the page itself
            expect(page.get_by_role("region", name="Servers")).to_contain_text("Automatic backups are off on n1.")
            audit = page.get_by_role("region", name="Audit")
            expect(audit.get_by_role("rowheader")).to_have_text(
                [
                    re.compile(r'^Bootstrap Token.* created token "web"$'),
                    re.compile(r"^Bootstrap Token.* created a join string for web$"),
                    "A caller without a token created a management token with the bootstrap secret",
                ]
            )
            audit.get_by_text("automatic steps").click()
            node.put("/v1/acl/token", {"Description": "caserver connect ca rotate <b>"}, token=token).json()
            expect(audit.get_by_role("rowheader").first).to_contain_text('"caserver connect ca rotate <b>"')
            expect(audit.get_by_role("rowheader", name="caserver initialized ACLs")).to_be_visible()  # still unfolded


def test_hosts_are_shown_and_their_labels_stay_text(cluster: Cluster, browser: Browser) -> None:
    node, key = cluster.nodes[1], private_key("ec-256")
    made = node.put("/v1/acl/join-token", {"Services": ["web"], "HostName": "web-1"}, token=MANAGEMENT).json()
    proof = make_proof(key, int(time.time()), {"label": "<b>ca1</b>", "release": "9.9"})
    body = json.dumps({"Proof": proof, "JoinToken": made["JoinToken"]}).encode()
    Client(ClientSettings(address=node.url)).call("POST", "/v1/acl/join", body=body)

    with opened(browser, node) as page:
        hosts = page.get_by_role("region", name="Hosts")
        expect(hosts.get_by_role("rowheader")).to_have_text("web-1127.0.0.1, release 9.9, calls itself <b>ca1</b>")
        lapsed = ["web no report", re.compile("^offline")]
        expect(hosts.get_by_role("cell")).to_have_text(lapsed)  # its login counts as a contact
        hosts.get_by_role("searchbox").fill("db")
        expect(hosts).to_contain_text("No host matches")
    assert run_cli("hosts", "delete", "web-1", f"-http-addr={node.url}", f"-token={MANAGEMENT}").returncode == 0


def failing_agent(node: Node, directory: Path) -> WorkloadAgent:
    """Return the agent of a new host. Its command fails until the file ``repaired`` exists."""
    made = node.put("/v1/acl/join-token", {"Services": ["service-39"], "HostName": "shop-1"}, token=MANAGEMENT).json()
    (directory / "token").write_text(made["JoinToken"])
    (directory / "w.hcl").write_text(
        f'servers = ["{node.url}"]\njoin {{ token_file = "{directory}/token" key_file = "{directory}/key" }}\n'
        f'workload "service-39" {{ directory = "{directory}/out" exec = "test -e {directory}/repaired" }}'
    )
    return WorkloadAgent(directory, f"-config-file={directory}/w.hcl")


def test_a_failing_reload_is_shown_with_its_remedy_until_the_repair(
    cluster: Cluster, browser: Browser, tmp_path: Path
) -> None:
    node, other = cluster.followers()
    with opened(browser, node) as page:
        title = page.get_by_role("heading", level=1)
        expect(title).to_have_text(WORKING)
        with failing_agent(other, tmp_path):
            expect(title).to_contain_text("Not healthy: 1 problem")
            expect(page.locator(".bad[data-code=HolderFails]")).to_contain_text(
                "service-39 on host shop-1: its command exec"
            )
            for name in ("Services", "Hosts"):  # the service is not on the first page
                expect(page.get_by_role("region", name=name)).to_contain_text(re.compile("fails.*Correct the command"))
            check_accessibility(page)

            (tmp_path / "repaired").touch()
            expect(title).to_have_text(WORKING)
            expect(page.locator("main")).not_to_contain_text("Correct the command")
            expect(page.get_by_role("region", name="Hosts")).to_contain_text("service-39 current")
    assert (
        run_cli("acl", "host", "delete", "-name=shop-1", f"-http-addr={node.url}", f"-token={MANAGEMENT}").returncode
        == 0
    )


@pytest.mark.parametrize("seconds", [20, 40], ids=["before the forecast", "after it"])
def test_left_of_now_the_chart_has_only_what_was_counted(tmp_path: Path, browser: Browser, seconds: int) -> None:
    def aged(route: Route) -> None:
        """Answer so many seconds after the rotation, with the status from its beginning."""
        later = datetime.fromisoformat(status["Rotation"]["StartedAt"]) + timedelta(seconds=seconds)
        headers = {
            "Content-Type": "application/json",
            "Date": format_datetime(later, usegmt=True),
            "X-Consul-Index": "1",
        }
        if "/ca/status" not in route.request.url:
            route.fulfill(response=route.fetch(), headers=headers)
        elif "index=0" in route.request.url:
            route.fulfill(json=status, headers=headers)
        else:
            blocked.append(route)

    blocked = list[Route]()
    with Cluster(tmp_path, ["n1"], dev=True).start_ready() as cluster:
        node = cluster.nodes[0]
        for name in ("web", "db"):
            node.get(f"/v1/agent/connect/ca/leaf/{name}").json()
        node.put(ROTATE).json()
        node.get("/v1/agent/connect/ca/leaf/web", headers=NEWEST).json()
        status = node.get("/v1/connect/ca/status").json()
        with opened(browser, node, log_in=False) as page:
            page.route("**/v1/**", aged)
            page.reload()
            rotation = page.get_by_role("region", name="Rotation")
            expect(rotation).to_contain_text("1 of 2 services moved")
            expect(rotation).to_contain_text("the rest by" if seconds > 30 else re.compile(r"about 1?\d seconds left"))

            assert rotation.locator("path.is:not(.pale)").evaluate("area => area.getBBox().height") == 50
            expect(rotation).not_to_contain_text("Services moved")
            for each in blocked:
                each.abort()
            page.unroute_all(behavior="wait")


def test_the_rotation_period_is_shown_only_while_it_has_an_effect(tmp_path: Path, browser: Browser) -> None:
    with (
        Cluster(tmp_path, ["n1"], dev=True, settings={"acl": ACL_SETTINGS}).start_ready() as cluster,
        opened(browser, cluster.nodes[0]) as page,
    ):
        configuration = page.get_by_role("region", name="Configuration")
        expect(configuration).to_contain_text("LeafCertTTL")
        expect(configuration).not_to_contain_text("RotationPeriod")
        address = f"-http-addr={cluster.nodes[0].url}"
        assert run_cli("connect", "ca", "update", address, f"-token={MANAGEMENT}", "AutoRotate=true").returncode == 0
        expect(configuration).to_contain_text("RotationPeriod")


def test_a_rotation_brings_the_renewal_of_old_leaves_forward(tmp_path: Path, browser: Browser) -> None:
    with Cluster(tmp_path, ["n1"], dev=True, settings={"acl": ACL_SETTINGS}).start_ready() as cluster:
        node, leaf = cluster.nodes[0], "/v1/agent/connect/ca/leaf/web"
        node.get(leaf, token=MANAGEMENT).json()
        with opened(browser, node) as page:
            services = page.get_by_role("region", name="Services")
            expect(services).to_contain_text("in 2 days")
            node.put(ROTATE, token=MANAGEMENT).json()
            expect(services).to_contain_text(re.compile(r"in \d+ seconds"))
            node.get(leaf, token=MANAGEMENT, headers=NEWEST).json()
            expect(services).to_contain_text("in 2 days")


def test_the_page_asks_for_the_withdrawal_until_it_is_done(tmp_path: Path, browser: Browser) -> None:
    with Cluster(tmp_path, ["n1"], dev=True, settings={"acl": ACL_SETTINGS}).start_ready() as cluster:
        node, leaf = cluster.nodes[0], "/v1/agent/connect/ca/leaf/batch"
        root = node.get("/v1/connect/ca/roots").json()["ActiveRootID"]
        node.get(leaf, token=MANAGEMENT).json()
        node.put("/v1/connect/ca/distrust", token=MANAGEMENT).json()
        with opened(browser, node, log_in=False) as page:
            expect(page.locator("#lead")).to_contain_text(f"caserver roots withdraw {root}")
        with opened(browser, node) as page:
            title, services = page.get_by_role("heading", level=1), page.get_by_role("region", name="Services")
            expect(page.locator("#lead")).to_contain_text("Still on an old root: batch on token")
            expect(services).to_contain_text("behind: token")
            node.get(leaf, token=MANAGEMENT, headers=NEWEST).json()
            expect(services).not_to_contain_text("behind")
            expect(title).to_have_text("Withdraw the compromised root")
            expect(page.locator("#lead code")).to_have_text(f"caserver roots withdraw {root}")
            node.put(f"/v1/connect/ca/withdraw?root={root}", token=MANAGEMENT).json()
            expect(title).to_have_text(WORKING)
            expect(page.locator("main")).not_to_contain_text(
                "All renewals are automatic"
            )  # the root must be replaced one day
            node.put("/v1/connect/ca/revoke?service=batch", token=MANAGEMENT).json()
            expect(title).to_have_text("Finish the revocation")
            expect(page.locator("#lead code")).to_have_text("caserver revoke -continue")


def test_a_revocation_shows_its_steps_and_blockers_until_the_leader_has_finished(
    tmp_path: Path, browser: Browser
) -> None:
    def with_absent_holders(route: Route) -> None:
        """Real holders would be away only after 40 seconds."""
        found = route.fetch().json()
        away = {
            "Service": "db",
            "ID": "0a1b2c3d",
            "State": "offline",
            "Problem": "it is away",
            "Remedy": "start its agent",
        }
        named = [*found["Blockers"]["Named"], away | {"Holder": "host a"}, away | {"Holder": "host b"}]
        route.fulfill(json=found | {"Blockers": {"Total": 153, "Vanished": 150, "Skippable": 152, "Named": named}})

    def at_level_4(route: Route) -> None:
        route.fulfill(json={**route.fetch().json(), "Level": 4})

    with Cluster(tmp_path, ["n1"], dev=True, settings={"acl": ACL_SETTINGS}).start_ready() as cluster:
        node = cluster.nodes[0]
        with failing_agent(node, tmp_path) as agent, opened(browser, node) as page:
            title = page.get_by_role("heading", level=1)
            first = page.get_by_role("region").first
            expect(title).to_contain_text("Not healthy: 1 problem")
            node.put(f"{REVOKE}?all&finish&settle=0s", token=MANAGEMENT).json()
            expect(title).to_have_text("The revocation is blocked")
            expect(first.locator("[aria-current]")).to_contain_text("1. New root")
            expect(first.locator(".command")).to_have_text("caserver revoke -continue -force")
            expect(page.locator("#lead")).not_to_contain_text("-continue")
            expect(page.get_by_role("region", name="Rotation")).to_be_hidden()

            page.route("**/ca/revocation", with_absent_holders)
            expect(first).to_contain_text("150 holders are on vanished machines")
            expect(first.locator(".command").first).to_have_text("caserver revoke -continue -skip-away")
            for remedy in ("Correct the command", "Start its agent"):
                expect(page.get_by_text(remedy).filter(visible=True)).to_have_count(1)
            page.set_viewport_size({"width": 375, "height": 800})
            assert page.evaluate("document.documentElement.scrollWidth") == 375
            check_accessibility(page)

            page.route("**/v1/operator/upgrade*", at_level_4)
            expect(title).to_have_text("Finish the revocation")
            expect(first.get_by_role("rowheader")).to_contain_text("service-39on host shop-1ID ")
            page.unroute_all(behavior="wait")

            node.put(f"{REVOKE}?hold", token=MANAGEMENT).json()
            expect(title).to_have_text("The revocation is on hold")
            node.put(f"{REVOKE}?finish", token=MANAGEMENT).json()
            (tmp_path / "repaired").touch()
            agent.reload()
            expect(title).to_have_text(WORKING)


def test_the_page_follows_a_rotation_and_the_loss_of_the_leader(cluster: Cluster, browser: Browser) -> None:
    leader, follower = cluster.leader(), cluster.followers()[0]
    with opened(browser, follower) as page:
        title = page.get_by_role("heading", level=1)
        expect(title).to_have_text(WORKING)

        assert follower.put(ROTATE, token=MANAGEMENT).status == 200
        expect(title).to_have_text("Rotation in progress")
        rotation = page.get_by_role("region", name="Rotation")
        expect(rotation).to_contain_text(f"of {SERVICES} services moved")
        share = rotation.locator(".key").inner_text()
        check_accessibility(page)
        follower.get("/v1/agent/connect/ca/leaf/service-00", token=MANAGEMENT, headers=NEWEST).json()
        expect(rotation.locator(".key")).not_to_have_text(share)

        cluster.kill(leader)
        expect(page.locator("[data-code=ServerUnreachable]")).to_contain_text(f"{leader.name} is down")
        expect(page.get_by_role("region", name="Servers")).to_contain_text("2 of 3 healthy")
        expect(page.get_by_role("region", name="Servers").get_by_role("cell", name="leader")).to_be_visible()
        unchecked = f"Not checked: HTTPS certificates of {leader.name}"
        expect(page.get_by_role("region", name="Upcoming")).to_contain_text(unchecked)

        cluster.kill(follower)
        expect(title).to_have_text("This server does not answer")

    (survivor,) = (each for each in cluster.nodes if each not in (leader, follower))
    wait_for("the loss of the majority", lambda: survivor.get("/v1/status/ready").status == 503 or None)
    with opened(browser, survivor) as page:
        expect(page.get_by_role("heading", level=1)).to_have_text("No leader")
