"""Incidents, and their remedies as the runbooks and guides print them.

Each drill causes an incident, waits for its alert, and types the commands that the alert links to. It leaves a healthy site,
so drills run in any order. ``tests/fault/drill_test.py`` runs ``SHORT``, ``scripts/drill`` all of them.
"""

from __future__ import annotations

import re
import shutil
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from caserver.common.text.fields import ROOT_ID_SHOWN
from caserver.server.node.archive import read_meta
from tests.testkit.builders.forgery import Forgery, forge
from tests.testkit.manual import DOCS, page
from tests.testkit.operator.reading import of_status
from tests.testkit.processes.bad_disk import fill_for_good
from tests.testkit.processes.cluster import Node
from tests.testkit.processes.installed import Terminal, commands_of
from tests.testkit.trials.drill_site import BACKUPS, PROGRAMS, Site
from tests.testkit.trials.theft_drills import stolen_host, stolen_key, stolen_token
from tests.testkit.waiting import HANG_LIMIT

NOTICED_WITHIN = 45.0  # seconds until a host has a new trust bundle although its server hangs
RELOADED_WITHIN = 15.0  # seconds from new files to the reload; stolen-root.md says to wait so long
BACK_UP = "guides/backup.md"
RESTORE = "guides/restore.md"
NEW_CLUSTER = f"{RESTORE}#restore-into-a-new-cluster"
COMPROMISED = "runbooks/stolen-root.md"
STEP_BY_STEP = f"{COMPROMISED}#one-step-at-a-time"
BREAKS = "services that break"  # in the plan of a withdrawal
ROTATE = "caserver rotate"
# The other servers close their connections to a hanging server after a while. Then it counts as down.
_DOWN = r"(does not answer and may hang|is down or cut off)[^;]*;\s+the\s+next\s+failure\s+stops\s+the\s+CA"


def compromised_root(site: Site, *, newer_than_backup: bool = False) -> None:
    """The key of the root is stolen and withdrawn. Then an older backup is restored."""
    terminal = site.servers.on(site.servers.followers()[0])
    (save,), (inspect,) = commands_of(f"{BACK_UP}#save-a-backup-now"), commands_of(f"{BACK_UP}#check")
    (restore,) = commands_of(f"{RESTORE}#restore-into-the-running-cluster")
    terminal.type(*save)
    if newer_than_backup:  # the root of the backup cross-signs the stolen one
        terminal.type(ROTATE)
    forgery = _compromise(site, terminal)
    _withdraw(site, terminal, forgery, within=RELOADED_WITHIN)
    site.recovered()
    terminal.type(*inspect, *restore)


def all_servers_lost(site: Site) -> None:
    """All machines are lost. The new ones first start empty by mistake, and then from an automatic backup."""
    servers, bundles = site.servers, site.bundles()
    backup = _automatic_backup(site)
    servers.lose(*servers)
    link = _follow(site.alerted("CaserverAllServersDown"), NEW_CLUSTER)

    _on_all(site, ["systemctl start caserver"])
    servers.wait_ready()
    foreign = servers.leader().get("/v1/connect/ca/roots").json()["TrustDomain"]
    for service in ("web", "shop"):
        site.alerted("CaserverWorkloadProblem", service=service)
    site.wait_for("agents that name the empty CA", lambda: all(foreign in each.log for each in site.mesh.agents))
    site.alerted("CaserverAllServersDown")  # the empty servers do not know the token
    assert site.bundles() == bundles, "a host took the roots of the empty servers"

    _on_all(site, *commands_of(f"{RESTORE}#the-way-back"))
    _restore_into_new_cluster(site, link, backup)


def only_a_compromised_backup(site: Site) -> None:
    """All machines are lost after a withdrawal, and the only backup is older. The new cluster has the stolen root."""
    servers, backup = site.servers, _automatic_backup(site)
    node = servers.leader()
    forgery = _compromise(site, servers.on(node))
    _withdraw(site, servers.on(node), forgery, within=RELOADED_WITHIN)
    servers.lose(*servers)
    link = _follow(site.alerted("CaserverAllServersDown"), NEW_CLUSTER)
    _restore_into_new_cluster(site, link, backup)
    site.alerted("CaserverWorkloadProblem", service="web")
    _distrust(site, servers.on(node), forgery)
    _withdraw(site, servers.on(node), forgery, within=RELOADED_WITHIN)


def majority_lost(site: Site) -> None:
    """The leader and a follower are lost. The survivor brings its state to two new machines."""
    servers = site.servers
    survivor, *lost = servers
    _lead(site, lost[0])
    servers.lose(*lost)
    link = site.alerted("CaserverNoLeader")
    site.alerted("CaserverServerDown", instance=servers.https(lost[0]))
    site.wait_for("the advice", lambda: _is_advised(link, servers.on(survivor).run("caserver status", fails=None)))
    stop, export, import_, start = _steps(site, link)

    servers.on(survivor).type(*stop, *export)
    (file,) = servers.on(survivor).home.glob("*.export")
    for node in lost:
        shutil.copy(file, servers.on(node).home)
    _on_all(site, import_)
    _on_all(site, start)
    file.unlink()


def server_lost(site: Site) -> None:
    """The machine of the leader is lost, and a new one joins."""
    servers, node = site.servers, site.servers.leader()
    servers.lose(node)
    link = site.alerted("CaserverServerDown", instance=servers.https(node))
    site.alerted("CaserverDegraded", code="ServerUnreachable")
    start, finish = _steps(site, _follow(link, "runbooks/lost-server.md"))
    servers.on(node).type(*start)
    site.recovered()
    servers.on(node).type(*finish)


def hanging_follower(site: Site) -> None:
    """A follower that hosts use hangs during a rotation."""
    node, other = _most_used_and_another(site)
    _lead(site, other)
    site.servers.pause(node)
    site.servers.on(other).type(ROTATE)
    _wait_for_active_root(site, other, within=NOTICED_WITHIN)
    _restart_hanging(site, node, other)


def hanging_leader(site: Site) -> None:
    """The leader, which hosts use, hangs just before a withdrawal."""
    forgery = _compromise(site, site.servers.on(site.servers.leader()))
    node, other = _most_used_and_another(site)
    _lead(site, node)
    site.servers.pause(node)
    site.servers.leader()
    _withdraw(site, site.servers.on(other), forgery, within=NOTICED_WITHIN)
    _restart_hanging(site, node, other)


def full_disk(site: Site) -> None:
    """A host cannot write its files during a rotation. Its services go on with those that they have."""
    web, leader = site.mesh.web, site.servers.leader()
    assert can_fill_a_disk(site), "this machine allows no mount of a small disk"
    ballast = fill_for_good(web.directory / "run")
    site.servers.on(leader).type(ROTATE)
    link = site.alerted("CaserverWorkloadProblem", service="web")
    assert site.alerted("CaserverHolderFails", service="web", reason="WriteFailed") == link
    assert site.alerted("CaserverHolderAtRisk", service="web") == link
    site.servers.on(leader).type(*_steps(site, link)[0], fails=True)
    named = site.servers.on(leader).run("caserver doctor", fails=True)
    assert re.search(r"FAIL +holders +web on host .*: its agent cannot write the files.*breaks in", named), named
    look, retry = site.blocks(_follow(link, "runbooks/host-problem.md#a-full-disk"))

    def systemctl(command: str) -> None:
        assert command == "systemctl reload caserver-workload"
        site.mesh.agents[0].reload()

    terminal = Terminal(site.servers.directory / "web", {}, systemctl, site.tell)
    if not terminal.home.exists():
        terminal.home.mkdir(parents=True)
        (terminal.root / "run").mkdir()
        (terminal.root / "run/caserver").symlink_to(ballast.parent)
    assert "100%" in terminal.type(*look)
    ballast.unlink()
    terminal.type(*retry)
    _wait_for_active_root(site, leader, within=RELOADED_WITHIN)


def can_fill_a_disk(site: Site) -> bool:
    return (site.mesh.web.directory / "run").is_mount()


# The thefts come first, so that their leaves are tried in all others.
SHORT: dict[str, Callable[[Site], None]] = {
    "stolen-host": stolen_host,
    "compromised-root": compromised_root,
    "all-servers-lost": all_servers_lost,
    "majority-lost": majority_lost,
    "full-disk": full_disk,
    "hanging-follower": hanging_follower,
}
DRILLS = SHORT | {
    "stolen-key": stolen_key,
    "stolen-token": stolen_token,
    "hanging-leader": hanging_leader,
    "compromised-newer-root": partial(compromised_root, newer_than_backup=True),
    "server-lost": server_lost,
    "only-a-compromised-backup": only_a_compromised_backup,
}


def drill(site: Site, name: str) -> None:
    """Run one drill, until its alerts have ended and the site is quiet."""
    began, before = time.monotonic(), site.mesh.clients.counts()
    site.tell(f"{name}:")
    DRILLS[name](site)
    site.recovered()
    site.wait_until_quiet()
    site.tell(f"{name}: {time.monotonic() - began:.0f} s, handshakes {site.mesh.handshakes(before)}")


def _compromise(site: Site, terminal: Terminal) -> Forgery:
    """Steal the key of the active root, and distrust it. All programs still accept the forged leaf."""
    terminal.run("caserver backup stolen.snap")
    forgery = forge("shop", terminal.home / "stolen.snap", site.servers.secret)
    _distrust(site, terminal, forgery)
    assert site.accepting(forgery) == PROGRAMS.keys(), "the forged leaf is refused already, so it proves nothing"
    return forgery


def _distrust(site: Site, terminal: Terminal, forgery: Forgery) -> None:
    """Distrust a root, and wait until the servers say that its withdrawal breaks no service."""
    former = {forgery.issuer, *site.mesh.issuers()}
    distrust, dry_run, _ = site.blocks(STEP_BY_STEP)
    root_id = forgery.root_id[:ROOT_ID_SHOWN]
    assert root_id in terminal.type(*distrust)
    assert site.alerted("CaserverRootDistrusted") == COMPROMISED

    leader, path = site.servers.leader(), f"/v1/connect/ca/withdraw?plan=true&root={root_id}"
    site.wait_for(
        "a withdrawal that breaks no service",
        lambda: BREAKS not in str(leader.put(path, token=site.servers.token).json()),
    )
    plan = terminal.type(*dry_run, ROOT_ID=root_id)
    assert BREAKS not in plan, plan
    # Only the reloads may be left, unless the servers say that they cannot know.
    site.mesh.wait_until_left(former, within=HANG_LIMIT if "unknown" in plan else RELOADED_WITHIN)
    site.prometheus.wait_for_all("caserver_workload_commands", 0, within=RELOADED_WITHIN)
    site.check()


def _withdraw(site: Site, terminal: Terminal, forgery: Forgery, *, within: float) -> None:
    """Withdraw a root, which must leave the files of the hosts ``within`` seconds."""
    terminal.type(*site.blocks(STEP_BY_STEP)[-1], ROOT_ID=forgery.root_id[:ROOT_ID_SHOWN])
    site.wait_for("files without the root", lambda: forgery.root_pem not in "".join(site.bundles()), within=within)
    site.wait_for("refusals of the forged leaf", lambda: not site.accepting(forgery), within=RELOADED_WITHIN)
    site.check()  # meanwhile the former worker of nginx stops accepting connections
    site.withdrawn.append(forgery)
    site.tell(f"  {', '.join(PROGRAMS)} refuse the forged leaf")


def _automatic_backup(site: Site) -> bytes:
    """Wait for an automatic backup that has all changes so far."""
    index = int(site.servers.leader().get("/v1/snapshot", token=site.servers.token).headers["x-consul-index"])

    def written() -> bytes | None:
        for node in site.servers:
            for file in sorted(Path(site.servers.on(node).adapt(BACKUPS)).glob("*.snap"))[-1:]:
                with file.open("rb") as source:
                    if read_meta(source).index >= index:
                        return file.read_bytes()
        return None

    return site.wait_for("an automatic backup", written)


def _restore_into_new_cluster(site: Site, link: str, backup: bytes) -> None:
    init, start, finish, _end_tokens = commands_of(link)  # the drills go on with the token of the backup
    first = site.servers.on(site.servers.nodes[0])
    (first.home / "backup.snap").write_bytes(backup)
    (first.home / "cluster/ca1").mkdir(parents=True)
    (first.home / "cluster/ca1/agent.hcl").write_text(f'data_dir = "data"\ncluster_secret = "{site.servers.secret}"')
    first.type(*init)
    for node in site.servers:
        shutil.copytree(first.home / "cluster" / node.name, site.servers.on(node).home / "restored")
        site.servers.on(node).type(*start, FOLDER="restored")
    site.servers.wait_ready()
    first.type(*finish)


def _steps(site: Site, runbook: str) -> list[list[str]]:
    return site.blocks(f"{runbook}#steps")


def _is_advised(runbook: str, status: str) -> bool:
    """Return whether the next step of ``status`` names the runbook that the alert links to."""
    commands = [step.command for way in of_status(status).ways for step in way.steps]
    return f"caserver help {Path(runbook.partition('#')[0]).stem}" in commands


def _follow(link: str, target: str) -> str:
    """Follow a link from the page of ``link`` to ``target``."""
    source = DOCS / link.partition("#")[0]
    found = re.findall(r"\]\(([^)#]*)(#[^)]+)?\)", page(link))
    targets = [f"{(source.parent / (path or source.name)).resolve()}{anchor}" for path, anchor in found]
    assert f"{DOCS.resolve()}/{target}" in targets, f"{link} does not lead to {target}"
    return target


def _on_all(site: Site, commands: list[str]) -> None:
    for node in site.servers:
        site.servers.on(node).type(*commands)


def _lead(site: Site, node: Node) -> None:
    if site.servers.leader() is not node:
        site.servers.on(node).run(f"caserver cluster transfer-leader {node.name}")


def _most_used_and_another(site: Site) -> tuple[Node, Node]:
    """Return the server at which most hosts wait for new roots, and another one."""
    (most,) = site.wait_for("a host", lambda: site.prometheus.query("topk(1, caserver_http_blocked_queries > 0)"))
    node, other, _ = sorted(site.servers, key=lambda each: site.servers.https(each) != most["instance"])
    return node, other


def _wait_for_active_root(site: Site, node: Node, *, within: float) -> None:
    (root,) = (each["RootCert"] for each in node.get("/v1/connect/ca/roots").json()["Roots"] if each["Active"])
    site.wait_for("files with the new root", lambda: all(root in each for each in site.bundles()), within=within)


def _restart_hanging(site: Site, node: Node, other: Node) -> None:
    link = site.alerted("CaserverServerDown", instance=site.servers.https(node))
    look, restart = _steps(site, link)
    site.alerted("CaserverDegraded", code="ServerUnreachable")
    failure = 'caserver_findings{code="ServerUnreachable", severity="failure"}'
    site.wait_for("the end of the grace, which a real alert outlasts", lambda: site.prometheus.query(failure))
    status = site.servers.on(other).type(*look, fails=True, varying=_DOWN)
    assert re.search(f"FAIL +servers: {node.name} ", status), status
    assert _is_advised(link, status), status
    site.servers.on(node).type(*restart)
