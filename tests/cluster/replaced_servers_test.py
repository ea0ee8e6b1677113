"""A cluster of one from ``init`` grows by the printed commands, and its hosts outlive all servers that they joined with."""

import json
import re
import shlex
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from caserver.cli import main
from caserver.cli.manual.help import SHIPPED
from caserver.client import Client, ClientSettings
from caserver.client.join_file import read_join
from tests.testkit.cli.init_folders import PORTS, sourced
from tests.testkit.processes.cluster import agent_command, dies_with_us, free_ports, wait_for
from tests.testkit.processes.workload_agent import host
from tests.testkit.waiting import HANG_LIMIT


class Site:
    """Servers that run in the folders of ``init``; number N has the address 127.0.0.N."""

    def __init__(self, out, running, capsys):
        self.out, self.running, self.capsys = out, running, capsys
        self.ports = dict(zip(PORTS, free_ports(4), strict=True))
        flags = [f"-{key}-port={port}" for key, port in self.ports.items()]
        assert main(["init", f"-out={out}", *flags, "ca1=127.0.0.1"], {}) == 0
        self.servers = {1: self.start(1)}

    def addresses(self, *numbers):
        return [f"127.0.0.{each}:{self.ports['https']}" for each in numbers]

    def admin(self, *words):
        (address,) = self.addresses(max(self.servers))
        return main(words, sourced(self.out) | {"CONSUL_HTTP_ADDR": f"https://{address}"})

    def invite(self, directory, *flags):
        return self.admin("acl", "join-token", "create", "-service=web", f"-out={directory}.join", *flags) == 0 or None

    def start(self, number):
        command = dies_with_us(agent_command("agent", f"-config-file={self.out}/ca{number}/agent.hcl"))
        with (self.out / f"ca{number}.log").open("w") as log:
            process = self.running.enter_context(subprocess.Popen(command, stdout=log, stderr=log))
        self.running.callback(process.kill)
        return process

    def add(self, number):
        assert main(["init", "-add", f"-out={self.out}", f"ca{number}=127.0.0.{number}"], {}) == 0
        process = self.start(number)
        assert self.admin(*shlex.split(self.capsys.readouterr().out.splitlines()[-1])[1:]) == 0
        self.servers[number] = process
        wait_for("the API of the new server", lambda: self.admin("connect", "ca", "roots") == 0 or None)

    def remove(self, number):
        process = self.servers.pop(number)
        assert self.admin("operator", "raft", "remove-peer", f"-id=ca{number}") == 0
        assert process.wait(HANG_LIMIT) == 0


@pytest.fixture
def site(tmp_path, capsys):
    with ExitStack() as running:
        found = Site(tmp_path / "cluster", running, capsys)
        wait_for("the first token", lambda: found.invite(tmp_path / "first"))
        yield found


def known(directory):
    servers = json.loads((directory / "state/joined.json").read_text())["servers"]
    return [each.removeprefix("https://") for each in servers]


def test_a_new_server_ends_only_the_blocking_queries_that_ask_for_servers(site):
    client = Client(ClientSettings(f"127.0.0.1:{site.ports['http']}"))
    first = client.roots(servers="").headers
    query = {"index": first["X-Consul-Index"], "wait": "10m"}
    asking = query | {"servers": first["X-Caserver-Servers-Index"]}
    with ThreadPoolExecutor() as pool:
        waiting, of_consul = pool.submit(client.roots, **asking), pool.submit(client.roots, **query)
        site.add(2)

        for each in (waiting.result(), client.roots(**asking)):  # the second one has missed the change
            assert each.headers["X-Caserver-Servers"].split(",") == site.addresses(1, 2)
        assert site.admin("connect", "ca", "rotate") == 0
        assert len(of_consul.result().json()["Roots"]) == 2
        assert "X-Caserver-Servers" not in of_consul.result().headers


def test_a_joined_host_survives_the_replacement_of_all_servers_and_a_restart(site, tmp_path):
    following, fixed, unwritable = (tmp_path / each for each in ("following", "fixed", "first"))
    stuck = site.running.enter_context(host(unwritable))
    (unwritable / "state/joined.json.caserver-new").mkdir()  # not even root can write the draft now
    site.add(2)
    site.add(3)
    assert site.invite(following)
    assert [*read_join(tmp_path / "following.join").servers] == site.addresses(1, 2, 3)
    assert site.invite(fixed, f"-server={site.addresses(3)[0]}")
    agent, _ = (site.running.enter_context(host(each)) for each in (following, fixed))

    for number in (1, 2, 3):
        site.add(number + 3)
        site.remove(number)

    wait_for("the new servers", lambda: known(following) == site.addresses(4, 5, 6) or None)
    assert known(fixed) + known(unwritable) == site.addresses(3, 1)
    agent.kill()
    agent.start()
    stuck.reload()
    wait_for("the reload", lambda: "reloaded" in stuck.log or None)
    assert site.admin("connect", "ca", "rotate") == 0
    roots = [each / "web/roots.pem" for each in (following, unwritable)]
    wait_for("the new root", lambda: all(each.read_text().count("BEGIN") == 2 for each in roots) or None)

    code = site.start(1).wait(HANG_LIMIT)
    assert "was removed from its cluster" in (site.out / "ca1.log").read_text()
    assert re.search(f"(?m)^RestartPreventExitStatus={code}$", (SHIPPED / "deploy/caserver.service").read_text())
