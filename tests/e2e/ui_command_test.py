"""``caserver ui`` and guides/page.md in a real browser, on three servers with HTTPS of their own CA, and ACLs."""

from __future__ import annotations

import os
import pty
import re
import signal
import socket
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import Browser, Page, expect

from caserver.cli import main
from tests.testkit import manual
from tests.testkit.builders.company import Company
from tests.testkit.processes.cluster import (
    ACL_SETTINGS,
    MANAGEMENT,
    ROOT,
    Cluster,
    Node,
    agent_command,
    dies_with_us,
    free_ports,
    run_cli,
    wait_for,
)
from tests.testkit.processes.other_releases import V0_4, installed
from tests.testkit.processes.workload_agent import WorkloadAgent
from tests.testkit.programs.browser import CHROMIUM, check_accessibility, new_page, running_browser
from tests.testkit.waiting import HANG_LIMIT

pytestmark = [pytest.mark.story, pytest.mark.skipif(CHROMIUM is None, reason="needs Debian's package chromium")]

LINK = re.compile(r"http://127\.0\.0\.1:\d+/ui/#link=\w{40}")
UI = ROOT / "caserver" / "server" / "ui"
VERDICT = "Working, with 1 warning"  # the servers write no backups
OVER_SSH = {"SSH_CONNECTION": "10.0.0.9 50000 10.0.0.1 22", "USER": "root", "BROWSER": "true"}


@contextmanager
def with_https(directory: Path, names: list[str], domain: str) -> Iterator[tuple[Cluster, dict[str, str]]]:
    """Run a cluster; also return the variables of an admin shell."""
    settings = {"acl": ACL_SETTINGS, "tls": {"auto": True}}
    addresses, (port,) = [f"127.0.0.{number}" for number in range(1, len(names) + 1)], free_ports(1)
    connect = {"ca_config": {"trust_domain": domain}}
    with Cluster(directory, names, settings=settings, connect=connect, addresses=addresses, grows=True) as cluster:
        for node in cluster:
            node.extra = [f"-https-port={port}"]
        first = cluster.start_ready().nodes[0]
        wait_for("the first token", lambda: first.get("/v1/acl/token/self", token=MANAGEMENT).status == 200 or None)
        (directory / "ca.pem").write_text(run_cli("cluster", "https-ca", f"-http-addr={first.url}").stdout)
        urls = [f"https://{each}:{port}" for each in addresses]
        variables = {"ADDR": urls[0], "SERVERS": ",".join(urls), "TOKEN": MANAGEMENT}
        shell = {f"CASERVER_HTTP_{name}": value for name, value in variables.items()}
        yield cluster, {**shell, "CASERVER_CACERT": str(directory / "ca.pem")}


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Cluster, dict[str, str]]]:
    with with_https(tmp_path_factory.mktemp("ui"), ["ca1", "ca2", "ca3"], "us.example.org") as found:
        yield found


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with running_browser() as found:
        yield found


class Running:
    """The command. It reads from a terminal."""

    def __init__(self, directory: Path, environ: Mapping[str, str]) -> None:
        self._output, (self._keys, terminal) = directory / "ui.log", pty.openpty()
        with self._output.open("w") as output:
            self.process = subprocess.Popen(
                dies_with_us(agent_command("ui")),
                stdin=terminal,
                stdout=output,
                stderr=output,
                cwd=ROOT,
                env={"PATH": os.environ["PATH"], "HOME": str(directory), **environ},
            )
        os.close(terminal)
        wait_for("the link", lambda: "Ctrl-C" in self.printed or self.process.poll())

    @property
    def printed(self) -> str:
        return self._output.read_text()

    @property
    def link(self) -> str:
        return LINK.findall(self.printed)[-1]

    def press_enter(self) -> None:
        former = self.link
        os.write(self._keys, b"\n")
        wait_for("a new link", lambda: self.link != former or None)

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        os.close(self._keys)


@contextmanager
def opened(browser: Browser, link: str) -> Iterator[Page]:
    """Open a link in a new profile, which trusts no CA of ours. No script may fail."""
    faults: list[str] = []
    with closing(new_page(browser)) as page:
        page.on("pageerror", lambda error: faults.append(str(error)))
        page.goto(link)
        yield page
    assert not faults


def title(page: Page):
    return page.get_by_role("heading", level=1)


def test_the_guide_opens_the_page_and_the_token_stays_in_the_command(site, browser: Browser, tmp_path: Path) -> None:
    (step,) = manual.steps("guides/page.md")
    with closing(Running(tmp_path, {**site[1], **OVER_SSH})) as ui, opened(browser, "about:blank") as page:
        assert step == "caserver ui"
        manual.compare(step, ui.printed)
        answers = {}  # the first of each route
        page.on(
            "requestfinished", lambda request: answers.setdefault((request.method, urlsplit(request.url).path), request)
        )
        page.goto(ui.link)
        expect(title(page)).to_have_text(VERDICT)
        expect(page.locator("#checks")).to_contain_text("writes no automatic backups")
        expect(page.get_by_role("button", name=re.compile("Log (in|out)"))).to_be_hidden()

        configuration = page.get_by_role("region", name="Configuration")
        configuration.get_by_role("button", name="Plan a change").click()
        draft = configuration.get_by_label("New configuration")
        draft.fill(draft.input_value().replace('"72h"', '"48h"'))
        configuration.get_by_role("button", name="Apply").click()
        expect(configuration.get_by_role("definition").filter(has_text="48h")).to_be_visible()  # by a blocking query

        made = [each.response() for (_, path), each in tuple(answers.items()) if not (UI / Path(path).name).is_file()]
        assert not [each.url for each in made if MANAGEMENT in each.text() + str(each.headers)]
        assert MANAGEMENT not in page.evaluate("JSON.stringify([{...sessionStorage}, {...localStorage}])")
        assert (page.context.cookies(), urlsplit(page.url).fragment) == ([], "")
        assert "A browser has opened the link." in ui.printed
        page.reload()
        expect(title(page)).to_have_text(VERDICT)

        with opened(browser, ui.link) as second:
            expect(title(second)).to_have_text("This link no longer works")
            ui.press_enter()
            second.goto(ui.link)
            expect(title(second)).to_have_text(VERDICT)
    manual.all_compared("guides/page.md")


def test_the_browser_gets_a_private_file_and_the_page_stops_with_the_command(site, browser: Browser, tmp_path: Path):
    program, noted = tmp_path / "browser", tmp_path / "noted"
    program.write_text(f'#!/bin/sh\n{{ echo "$@"; env; }} > {noted}.new && mv {noted}.new {noted}\n')
    program.chmod(0o700)
    with closing(Running(tmp_path, {**site[1], "CONSUL_HTTP_TOKEN": MANAGEMENT, "BROWSER": str(program)})) as ui:
        wait_for("the browser", lambda: noted.exists() or None)
        (file,) = tmp_path.glob("caserver-ui-*.html")
        assert noted.read_text().splitlines()[0] == file.as_uri()
        assert MANAGEMENT not in noted.read_text()
        assert file.stat().st_mode & 0o777 == 0o600

        with opened(browser, file.as_uri()) as page:
            expect(page.get_by_role("region", name="Servers")).to_contain_text("3 of 3 healthy")
            assert not file.exists()
            ui.press_enter()
            ui.process.send_signal(signal.SIGINT)
            assert ui.process.wait(HANG_LIMIT) == 0
            assert not list(tmp_path.glob("caserver-ui-*"))
            assert "Traceback" not in ui.printed

            expect(title(page)).to_have_text("This page has stopped")
            expect(page.get_by_role("region")).to_have_count(0)
            with socket.create_server(("127.0.0.1", urlsplit(ui.link).port)):  # the next owner of the port
                sent = []
                page.on("request", lambda request: sent.append(request.url))
                assert page.evaluate("import('./api.js').then(({ ask }) => ask('/')).catch(() => 'no')") == "no"
                wait_for("the secret to be erased", lambda: page.evaluate("sessionStorage.length") == 0 or None)
                assert not sent


def test_a_wrong_token_is_reported_in_the_terminal(site, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["ui"], {**site[1], "CASERVER_HTTP_TOKEN": "unknown"}) == 1
    assert "Cannot open the page: the servers do not know your token" in capsys.readouterr().err


@pytest.fixture(params=["this release", "a release that cannot judge"])
def node(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    if request.param == "this release":
        yield request.getfixturevalue("site")[0].leader()
        return
    with Cluster(tmp_path_factory.mktemp("older"), ["n1"], settings={"acl": ACL_SETTINGS}) as cluster:
        cluster.nodes[0].release = installed(V0_4.commit)
        yield cluster.start_ready().leader()


def test_the_checks_for_the_page_do_not_repeat_a_refused_request(node: Node, browser: Browser, tmp_path: Path) -> None:
    def refusals() -> list[object]:
        entries = node.get("/v1/operator/audit?limit=200", token=MANAGEMENT).json()["Entries"]
        return [entry for entry in entries if not entry["Allowed"]]

    node.put("/v1/acl/policy", {"Name": "look", "Rules": 'operator = "read"'}, token=MANAGEMENT).json()
    token = node.put("/v1/acl/token", {"Policies": [{"Name": "look"}]}, token=MANAGEMENT).json()["SecretID"]
    shell = {"CASERVER_HTTP_ADDR": node.url, "CASERVER_HTTP_TOKEN": token}
    with closing(Running(tmp_path, shell)) as ui, opened(browser, ui.link) as page:
        expect(title(page)).to_have_text("Unknown: could not check the hosts")
        expect(page.locator("[data-code=NotForProduction][data-severity=warning]").first).to_be_visible()
        expect(page.locator("[data-unchecked]")).to_contain_text("the token lacks acl:read")
        expect(page.get_by_role("region", name="Hosts")).to_contain_text("needs the permission")
        before = refusals()

        again = page.evaluate("import('./api.js').then(({ ask }) => ask('/v1/operator/checks'))")

        assert (again["data"]["Verdict"], bool(before), refusals()) == ("unknown", True, before)


def test_partners_jwts_and_hosts_through_a_rotation_and_a_revocation(site, browser: Browser, tmp_path: Path) -> None:
    def admin(*words: str, shell: Mapping[str, str] = site[1]) -> None:
        assert main(words, shell) == 0

    def string_of(cluster: Cluster) -> str:
        return cluster.nodes[0].get("/v1/connect/ca/partners", token=MANAGEMENT).json()["String"]

    cluster, shell = site
    first = cluster.nodes[0]
    (tmp_path / "old.pem").write_text(Company.root(datetime.now(UTC), "Old").pem)
    admin("invite", "web-1", "-service=web", f"-out={tmp_path}/web.join")
    (tmp_path / "w.hcl").write_text(
        f'join_file = "{tmp_path}/web.join"\nstate_dir = "{tmp_path}/state"\n'
        f'workload "web" {{ directory = "{tmp_path}/out" }}'
    )
    with (
        with_https(tmp_path / "eu", ["eu1"], "eu.example.org") as (partner, partner_shell),
        closing(Running(tmp_path, shell)) as ui,
        opened(browser, ui.link) as page,
        WorkloadAgent(
            tmp_path, f"-config-file={tmp_path}/w.hcl", environ={"CASERVER_HTTP_ADDR": shell["CASERVER_HTTP_ADDR"]}
        ),
    ):
        admin("partners", "add", "-service=web", string_of(cluster), shell=partner_shell)
        admin("partners", "add", "-service=web", string_of(partner))
        admin(
            "partners",
            "add",
            "-service=web",
            "-trust-domain=old.example.org",
            "-profile=file",
            f"-bundle={tmp_path}/old.pem",
        )
        admin("jwt-issuer", "enable")
        hosts, partners = (page.get_by_role("region", name=each) for each in ("Hosts", "Partners"))
        expect(hosts.get_by_role("cell")).to_have_text(["web current, not checked", "current"])
        expect(partners.get_by_role("row", name="eu.example.org")).to_contain_text("We trust 1 root")
        expect(partners.get_by_role("row", name="old.example.org")).to_contain_text("cannot confirm our roots")
        expect(page.get_by_role("region", name="JWT-SVIDs")).to_contain_text("signs new JWT-SVIDs")
        check_accessibility(page)

        partner.kill(partner.nodes[0])
        first.put("/v1/connect/ca/revoke?host=web-1", token=MANAGEMENT).json()
        revocation, audit = (page.get_by_role("region", name=each) for each in ("Revocation", "Audit"))
        expect(audit).to_contain_text("rotated the root")
        expect(audit.get_by_role("rowheader").first).to_have_text("Initial Management Token revoked host web-1")
        expect(page.locator("#lead")).to_contain_text("Initial Management Token revoked host web-1")
        expect(partners).to_contain_text("behind: it lacks the active root")
        expect(revocation).to_contain_text("Partners that are behind: eu.example.org.")
        expect(revocation).to_contain_text("caserver partners export")
        expect(revocation).to_contain_text("caserver revoke -continue -delivered=old.example.org")


def test_the_page_goes_on_at_another_server(site, browser: Browser, tmp_path: Path) -> None:
    cluster, shell = site
    with closing(Running(tmp_path, shell)) as ui, opened(browser, ui.link) as page:
        expect(page.locator("#place")).to_have_text("dc1, server ca1")
        cluster.kill(cluster.node("ca1"))
        expect(page.locator("#place")).to_have_text("dc1, server ca2")
        assert f"Warning: {shell['CASERVER_HTTP_ADDR']} failed" in ui.printed

        for node in cluster.answering:
            cluster.kill(node)
        expect(title(page)).to_have_text("No server answers")
