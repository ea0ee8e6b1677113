"""Thefts of a key, a host and the management token, and their runbooks. The leader is killed during each revocation."""

from __future__ import annotations

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.testkit.builders.forgery import Forgery
from tests.testkit.builders.web_certs import Pair, client_context
from tests.testkit.processes.cluster import Node
from tests.testkit.processes.installed import Terminal, commands_of
from tests.testkit.trials.drill_site import PROGRAMS, Site
from tests.testkit.trials.planted import DOMAIN, Planted, partner_command

HOST = "runbooks/stolen-host.md#steps"
TOKEN = "runbooks/stolen-token.md#steps"
REFUSED_WITHIN = 15.0  # seconds from the withdrawal to the reload of each program
AGENT = (
    "env -u CONSUL_HTTP_ADDR -u CONSUL_HTTP_TOKEN_FILE "
    "caserver workload -once -state-dir=state -service=shop -out=$PWD/out -join-file=join"
)
DOCTOR = "caserver doctor"
UNKNOWN = "unknown who else needs"


def stolen_key(site: Site) -> None:
    """The files of a service are copied. Its host keeps working."""
    node, (_, revoke, *_) = site.servers.followers()[0], commands_of(HOST)
    stolen = _stolen(site, site.mesh.shop.files("shop"))
    _revoke(site, node, revoke, NAME="shop")
    _wait_for_refusals(site, stolen)


def stolen_host(site: Site) -> None:
    """A third host is stolen, with its key and its leaf."""
    node, ((revoke,), *_) = site.servers.followers()[0], commands_of(HOST)
    terminal = site.servers.on(node)
    _join(terminal, "shop-2")
    stolen = _stolen(site, terminal.home / "shop-2/out")
    assert "shop-2" in terminal.run("caserver hosts")
    terminal.run(check := f"{DOCTOR} -cert=shop-2/out/cert.pem")

    _revoke(site, node, [revoke], NAME="shop-2")

    _wait_for_refusals(site, stolen)
    site.recovered()
    terminal.run(DOCTOR)
    terminal.run(check, fails=True)
    _require_refusal(terminal, "shop-2")


def stolen_token(site: Site) -> None:
    """With the management token, the thief plants one of everything, joins a host, and turns ACLs off."""
    node, (replace, review, (end_logins, revoke)) = site.servers.followers()[0], commands_of(TOKEN)
    terminal = site.servers.on(node)
    with ExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory(dir=terminal.home)))
        planted = Planted(stack, directory, site.servers.leader, site.servers.token)
        planted.plant()
        _join(terminal, "intruder")
        stolen = _stolen(site, terminal.home / "intruder/out")
        terminal.run("caserver acl disable")

        terminal.type(*replace)
        site.servers.token = (terminal.home / "management.token").read_text().strip()
        for each in site.servers:
            (site.servers.on(each).home / "management.token").write_text(site.servers.token)
        found = terminal.type(*review, TIME=planted.since)
        planted.undo(found, terminal.run)
        (host,) = re.findall(r"(?m)^  new +(\S+)  intruder: shop", found)
        terminal.run(f"caserver hosts delete {host}")
        partner_file = str(planted.partner_file.relative_to(terminal.home))
        terminal.type(partner_command(TOKEN), SERVICES="web", PARTNER_FILE=partner_file)
        terminal.type(end_logins)
        _revoke(site, node, [revoke])

        _wait_for_refusals(site, stolen)
        _require_refusal(terminal, "intruder")
        planted.require_dead(terminal.run)
        terminal.run(f"caserver partners remove {DOMAIN}; caserver auth-methods delete honest")


def _join(terminal: Terminal, name: str) -> None:
    """Let a host of the service ``shop`` join, and get a leaf."""
    terminal.run(f"mkdir {name}; caserver invite {name} -service=shop -out={name}/join")
    terminal.run(f"cd {name}; {AGENT}")


def _require_refusal(terminal: Terminal, name: str) -> None:
    """The agent of a host must be refused. It ends by itself only if it gets a new leaf."""
    terminal.run(
        f"cd {name}; touch log; {AGENT} > log 2>&1 & until grep -q 403 log; do kill -0 $!; sleep 0.1; done; kill $!"
    )


def _stolen(site: Site, files: Path) -> Forgery:
    """Copy a leaf under the active root with its key. All programs accept it."""
    (root,) = (each for each in site.servers.leader().get("/v1/connect/ca/roots").json()["Roots"] if each["Active"])
    stolen = Forgery(root["ID"], root["RootCert"], client_context(None, Pair(files / "cert.pem", files / "key.pem")))
    assert site.accepting(stolen) == PROGRAMS.keys(), "the stolen leaf is refused already, so it proves nothing"
    return stolen


def _revoke(site: Site, node: Node, commands: list[str], **values: str) -> None:
    """Type a revocation on a follower, and kill the leader after the rotation."""
    servers, terminal, (*_, skip_away) = site.servers, site.servers.on(node), commands_of(HOST)
    if servers.leader() is node:
        terminal.run(f"caserver cluster transfer-leader {servers.followers()[0].name}")
    leader, before = servers.leader(), _active_root(node)
    with ThreadPoolExecutor() as pool:
        typing = pool.submit(terminal.type, *commands, fails=None, **values)
        site.wait_for("the rotation", lambda: typing.done() or _active_root(node) != before)
        assert not typing.done(), typing.result()
        assert "RevocationUnfinished" in terminal.run(DOCTOR, fails=True)
        servers.kill(leader)
        site.alerted("CaserverDegraded", code="RevocationUnfinished")
        servers.start(leader)
        site.wait_for("the end of the command", typing.done)
    printed = typing.result()
    is_restored = node.get("/v1/connect/ca/roots").headers["x-caserver-restored"] != "0"
    if is_restored and UNKNOWN in printed:  # the ledger lacks leaves after the restores of other drills
        assert "Not finished" in printed, printed
        printed = terminal.type("caserver revoke -continue -force")
    assert "Revoked: " in printed, printed
    assert "Revoked: " in terminal.type(*skip_away)  # too late, and harmless


def _active_root(node: Node) -> str:
    return node.get("/v1/connect/ca/roots?stale").json()["ActiveRootID"]


def _wait_for_refusals(site: Site, stolen: Forgery) -> None:
    site.wait_for(
        "files without the root", lambda: stolen.root_pem not in "".join(site.bundles()), within=REFUSED_WITHIN
    )
    site.wait_for("refusals of the stolen leaf", lambda: not site.accepting(stolen), within=REFUSED_WITHIN)
    site.check()  # meanwhile the former worker of nginx stops accepting connections
    site.withdrawn.append(stolen)
    site.tell(f"  {', '.join(PROGRAMS)} refuse the stolen leaf")
