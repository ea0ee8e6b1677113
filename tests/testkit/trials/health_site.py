"""A cluster with everything that can break, and all the signals that an operator has of its health.

Three servers have a sealed secret, and their own token files for three Vault servers behind HAProxy. One host runs an agent.
"""

from __future__ import annotations

import json
import re
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from pathlib import Path

from playwright.sync_api import Page

from tests.testkit.processes.cluster import ROOT, SLOW_POLL, Node, NotInTime, wait_for
from tests.testkit.processes.sealed import SealedSite, sealed_site
from tests.testkit.processes.workload_agent import WorkloadAgent
from tests.testkit.programs.browser import new_page, running_browser
from tests.testkit.programs.openbao import Server, unique
from tests.testkit.programs.vault_cluster import VaultCluster, three_servers
from tests.testkit.trials.quiet import wait_until_quiet

CHECKS = "/v1/operator/checks"
POLICY = (ROOT / "deploy/vault/policy-managed.hcl").read_text().replace("ROOT", "root").replace("INTER", "inter")
_SERIES = re.compile(r'^caserver_findings\{code="(\w+)",severity="(\w+)"', re.MULTILINE)


def _severities(checks) -> set[tuple[str, str]]:
    return {(check["Code"], check["Severity"]) for check in checks if check["Code"]}


@dataclass
class HealthSite:
    sealed: SealedSite
    vault: VaultCluster
    page: Page
    reload_fails: Path  # while this file exists
    agent: WorkloadAgent = field(init=False)

    @property
    def servers(self):
        return self.sealed.servers

    def type(self, command: str, **options) -> str:
        return self.sealed.admin.type(command, **options)

    def settings_of(self, node: Node) -> Path:
        return self.servers.on(node).root / "etc/caserver/conf.d"

    def token_file(self, node: Node) -> Path:
        return self.settings_of(node).parent / "vault/token"

    def write_policy(self, policy: str) -> None:
        self.vault.active().ask("PUT", "sys/policies/acl/caserver", {"policy": policy})

    def write_token(self, node: Node) -> None:
        options = {"policies": ["caserver"], "period": "72h", "id": unique("token")}
        self.vault.active().ask("POST", "auth/token/create-orphan", options)
        self.token_file(node).parent.mkdir(exist_ok=True, mode=0o700)
        self.token_file(node).touch(mode=0o600)
        self.token_file(node).write_text(options["id"])

    def signs(self) -> bool:
        reply = self.servers.leader().get(f"/v1/agent/connect/ca/leaf/{unique('probe')}", token=self.sealed.token)
        return reply.status == HTTPStatus.OK

    def wait_until_quiet(self) -> None:
        wait_until_quiet(self.servers, self.sealed.token)

    def doctor(self, words: str = "doctor", *, fails: bool | None = False) -> list[dict]:
        printed = self.type(f"caserver {words} -format=json 2>/dev/null", fails=fails)
        return json.loads(printed)["Checks"]

    def of_route(self, node: Node, query: str = "") -> set[tuple[str, str]]:
        return _severities(node.get(CHECKS + query, token=self.sealed.token).json()["Findings"])

    def of_metric(self, node: Node) -> set[tuple[str, str]]:
        return set(_SERIES.findall(node.get("/v1/agent/metrics?format=prometheus", token=self.sealed.token).text))

    def of_page(self) -> set[tuple[str, str]]:
        script = "items => items.map(({ dataset }) => [dataset.code, dataset.severity])"
        return set(map(tuple, self.page.eval_on_selector_all("[data-code]", script)))

    def require_failures(self, *codes: str) -> str:
        """Wait until every signal shows exactly these failures; return what ``doctor`` says of them."""
        wanted = {(code, "failure") for code in codes}
        seen = {}

        def are_shown() -> bool | None:
            if {code for code, _ in _faults(self.of_route(self.servers.nodes[0]))} != set(codes):
                self.of_route(self.servers.nodes[0], "?try")  # an idle cluster would take minutes
            seen["page"] = self.of_page()
            for node in self.servers:
                seen[f"route of {node.name}"] = self.of_route(node)
                seen[f"metric of {node.name}"] = self.of_metric(node)
            first = seen["page"]
            return (all(found == first for found in seen.values()) and _faults(first) == wanted) or None

        try:
            wait_for(f"all signals to show {codes}", are_shown, poll=1.0)
        except NotInTime as exc:
            raise NotInTime(f"{exc}: {seen}") from None
        for words in ("status", "connect ca doctor", "doctor"):
            checks = self.doctor(words, fails=bool(codes))
            assert _faults(_severities(checks)) == wanted, (words, checks)
        return "\n".join(f"{check['Result']} -> {check['Remedy']}" for check in checks if check["Code"] in codes)

    @contextmanager
    def watched(self) -> Iterator[set[tuple[str, str]]]:
        """Collect everything that the route and the metric of any server show during the block."""
        seen = set()
        ended = threading.Event()

        def watch(node: Node) -> None:
            while not ended.wait(SLOW_POLL):
                with suppress(OSError, AssertionError):  # it restarts
                    seen.update(self.of_route(node, "?try"), self.of_metric(node))

        with ThreadPoolExecutor() as pool:
            watchers = [pool.submit(watch, node) for node in self.servers]
            try:
                yield seen
            finally:
                ended.set()
        for watcher in watchers:
            watcher.result()

    def restart_servers(self) -> None:
        """Restart one server at a time, as the manual says."""
        for node in self.servers:
            self.servers.stop(node)
            self.servers.start(node)
            self.doctor()
            assert node.get("/v1/status/live").status == HTTPStatus.OK


def _faults(severities: set[tuple[str, str]]) -> set[tuple[str, str]]:
    return {(code, severity) for code, severity in severities if severity != "warning"}


@contextmanager
def health_site(directory: Path, key_service: Server) -> Iterator[HealthSite]:
    with ExitStack() as stack:
        vault = stack.enter_context(three_servers(directory / "vault"))
        address = stack.enter_context(vault.haproxy()).to_active.address
        sealed = stack.enter_context(sealed_site(directory / "servers", key_service))
        site = HealthSite(sealed, vault, new_page(stack.enter_context(running_browser())), directory / "reload-fails")
        _move_to_vault(site, address)
        site.agent = stack.enter_context(_agent(site, directory))
        site.page.goto(f"{site.servers.nodes[0].url}/ui/")
        site.page.get_by_role("button", name="Log in").click()
        site.page.get_by_label("ACL token").fill(sealed.token)
        site.page.keyboard.press("Enter")
        yield site


def _move_to_vault(site: HealthSite, address: str) -> None:
    site.write_policy(POLICY)
    for node in site.servers:
        site.write_token(node)
        config = {"address": address, "token_file": "token", "root_pki_path": "root", "intermediate_pki_path": "inter"}
        connect = {"file_dir": str(site.token_file(node).parent), "ca_provider": "vault", "ca_config": config}
        settings = {"connect": connect, "snapshot": {"interval": "5s"}, "performance": {"raft_multiplier": 2}}
        (site.settings_of(node) / "vault.json").write_text(json.dumps(settings))
    site.restart_servers()
    site.type(
        f"caserver config set Provider=vault Address={address} TokenFile=token RootPKIPath=root IntermediatePKIPath=inter"
    )


def _agent(site: HealthSite, directory: Path) -> WorkloadAgent:
    site.type("caserver invite web-1 -service=web -out=web-1.join")
    joining = f"-join-file={site.sealed.admin.home}/web-1.join", f"-state-dir={directory}/state"
    return WorkloadAgent(
        directory, *joining, "-service=web", f"-out={directory}/web", f"-exec=test ! -e {site.reload_fails}"
    )
