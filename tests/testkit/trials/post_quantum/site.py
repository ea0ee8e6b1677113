"""Three servers on a new OpenSSL, and services that call each other all the time.

``web`` is a new nginx whose agent begins on the Python of the tests. ``shop`` is a new nginx that only calls. ``orders`` is
Envoy with the settings of the guide, and ``api`` is Python with ``Identity``. ``legacy`` is the nginx of the distribution, and
``billing`` is Java; nobody calls these two.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from collections.abc import Mapping
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from tests.testkit.processes.cluster import (
    ACL_SETTINGS,
    LOOPBACK,
    MANAGEMENT,
    ROOT,
    Cluster,
    wait_for,
)
from tests.testkit.processes.installed import Terminal
from tests.testkit.processes.workload_agent import WorkloadAgent
from tests.testkit.programs import new_openssl
from tests.testkit.programs.examples import (
    ANY_SERVICE,
    ENVOY_PEER,
    Machine,
    application,
    hurried,
    offer_mldsa_in_envoy,
    run_envoy,
    run_java,
    run_nginx,
)
from tests.testkit.traffic.callers import Callers, converse, shake, wait_until_accepted
from tests.testkit.traffic.service_mesh import ENDPOINT, ENVOY, FULL, NGINX, PYTHON

JAVA, FROM_ENVOY, FROM_NGINX, FROM_PYTHON = 8447, 9000, 9001, 8444  # ports of a ``Machine``
_CALLS = (FROM_NGINX, 8444, 8447)  # at which the nginx of shop calls web, orders and api
_PAUSE = 0.1  # seconds between two requests of a client
_NAME = "{service}.mesh.internal"
_AGENT = 'join {{ token_file = "{0}/join" key_file = "{0}/host.key" }}\nservers = {1}\n{2}'
_FILES = 'workload "{0}" {{\n  directory = "/run/caserver/{0}"\n  {1}\n}}\n'
_RELOAD = 'exec = ["reload-nginx"]'
_CHECK = f'check = "{LOOPBACK}:%d"'
_SOCKET = f'state_file = "/run/caserver/state"\nsocket = "/run/caserver/workload.sock"\nworkload "orders" {{\n  user = "root"\n  {_CHECK % ENVOY}\n}}\n'
# Like the unit of Debian, it does nothing before the first start.
_RELOAD_NGINX = "#!/bin/sh\n[ -e {0}/nginx.pid ] || exit 0\nexec {1} -e stderr -c {0}/nginx.conf -s reload\n"


class Site:
    """Starts everything; ``stack`` ends it."""

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        self._stack, self._application = stack, stack.enter_context(application())
        self.hosts, self.agents = dict[str, Machine](), dict[str, WorkloadAgent]()
        self._start_cluster(directory)
        web, api = self._machine("web-1"), self._machine("api-1")
        self.join("web-1", _FILES.format("web", f"{_RELOAD}\n  {_CHECK % NGINX}"), program=None)
        shutil.copy(web.example("nginx/server.conf"), web.directory / "conf.d")
        run_nginx(web, new_openssl.NGINX)
        orders = self._start_envoy(web.port(NGINX), api.port(PYTHON))
        self.ports = {"web": web.port(NGINX), "orders": orders.port(ENVOY), "api": api.port(PYTHON)}
        self._start_python(api)
        shop = self._start_calling_nginx()
        self._start_old_programs()
        ways = {
            **{f"shop to {name}": shop.port(port) for name, port in zip(self.ports, _CALLS, strict=True)},
            "from orders": orders.port(FROM_ENVOY),
            "from api": api.port(FROM_PYTHON),
        }
        exchanges = {name: partial(converse, port) for name, port in ways.items()}
        for each in exchanges.values():
            wait_until_accepted(each)
        self.callers = stack.enter_context(Callers(exchanges, pause=_PAUSE))

    def join(self, name: str, blocks: str, program: Path | None = new_openssl.CASERVER) -> None:
        """Join a host with the services of these blocks, and start its agent."""
        machine = self.hosts.get(name) or self._machine(name)
        host = {"Services": re.findall(r'workload "(\w+)"', blocks), "HostName": name}
        invited = self.cluster.leader().put("/v1/acl/join-token", host, token=MANAGEMENT).json()
        (machine.directory / "join").write_text(invited["JoinToken"])
        file = machine.directory / "agent.hcl"
        file.write_text(_AGENT.format(machine.directory, json.dumps(self._relays), machine.adapt(blocks)))
        self.agents[name] = self._stack.enter_context(machine.agent(file, program))

    def upgrade_agent(self, name: str) -> None:
        """Restart the agent of a host on the new Python."""
        machine = self.hosts[name]
        assert self.agents[name].stop() == 0
        (machine.directory / "notify").unlink()
        self.agents[name] = self._stack.enter_context(
            machine.agent(machine.directory / "agent.hcl", new_openssl.CASERVER)
        )

    def stolen_leaf(self, name: str) -> dict[str, str]:
        """Join another host of ``shop``, and return a copy of its chain and key."""
        self.join(name, _FILES.format("shop", ""))
        assert self.agents[name].stop() == 0
        files = self.hosts[name].files("shop")
        return {"Chain": (files / "cert.pem").read_text(), "Key": (files / "key.pem").read_text()}

    def old_nginx_fault(self) -> str:
        """Return why the nginx of the distribution cannot load its present files; empty if it can."""
        file = self.hosts["old-1"].directory / "nginx.conf"
        done = subprocess.run(["nginx", "-t", "-e", "stderr", "-c", file], capture_output=True, text=True, check=False)
        return done.stderr if done.returncode else ""

    def _start_cluster(self, directory: Path) -> None:
        settings = {"acl": ACL_SETTINGS}
        connect = {"ca_config": {"LeafDNSNames": [_NAME], "LeafCommonName": _NAME}}
        cluster = Cluster(directory, ("ca1", "ca2", "ca3"), settings=settings, connect=connect)
        self.cluster = self._stack.enter_context(cluster)
        for node in cluster:
            node.program = new_openssl.CASERVER
        leader = cluster.start_ready().leader()
        wait_for("the first token", lambda: leader.get("/v1/acl/token/self", token=MANAGEMENT).status == 200 or None)
        # Agents reach the servers by HTTP, so that a relay can shorten the 30 s over which they replace their leaves.
        self._relays = [self._stack.enter_context(hurried(node)) for node in cluster]
        operator = {
            "PATH": f"{new_openssl.CASERVER.parent}:{os.defpath}",
            "CASERVER_HTTP_ADDR": cluster.followers()[0].url,
            "CASERVER_HTTP_SERVERS": ",".join(node.url for node in cluster),
            "CASERVER_HTTP_TOKEN": MANAGEMENT,
        }
        self.shell = Terminal(directory, operator, print, print)
        self.shell.home.mkdir()

    def _machine(
        self, name: str, texts: Mapping[str, str] | None = None, nginx: str | Path = new_openssl.NGINX
    ) -> Machine:
        changed = {"8080": str(self._application), **ANY_SERVICE, **(texts or {})}
        self.hosts[name] = machine = self._stack.enter_context(Machine([""], changed))
        (reload := machine.directory / "bin/reload-nginx").write_text(_RELOAD_NGINX.format(machine.directory, nginx))
        reload.chmod(0o755)
        return machine

    def _start_envoy(self, *peers: int) -> Machine:
        anybody = '{san_type: URI, matcher: {prefix: "spiffe://"}}'
        texts = {
            **FULL,
            **{ENVOY_PEER % each: anybody for each in ("shop", "web")},
            ENDPOINT.format(address="web.internal", port=NGINX): ", ".join(
                ENDPOINT.format(address=LOOPBACK, port=each) for each in peers
            ),
        }
        machine = self._machine("orders-1", texts)
        offer_mldsa_in_envoy(machine)
        self.join("orders-1", _SOCKET)
        run_envoy(machine)
        return machine

    def _start_python(self, machine: Machine) -> None:
        rights = {"ServiceIdentities": [{"ServiceName": "api"}]}
        token = self.cluster.leader().put("/v1/acl/token", rights, token=MANAGEMENT).json()["SecretID"]
        machine.environ = {"CASERVER_HTTP_TOKEN": token, "PYTHONPATH": str(ROOT)}
        ports = (machine.port(PYTHON), machine.port(FROM_PYTHON), f"{self.ports['web']},{self.ports['orders']}")
        machine.run("api", new_openssl.PYTHON, "-m", f"{__package__}.python_peer", *map(str, ports), *self._relays)

    def _start_calling_nginx(self) -> Machine:
        machine = self._machine("shop-1")
        self.join("shop-1", _FILES.format("shop", _RELOAD))
        for (name, port), own in zip(self.ports.items(), _CALLS, strict=True):
            text = machine.example("nginx/client.conf").read_text().replace("web.mesh", f"{name}.mesh")
            text = text.replace(f":{machine.port(FROM_NGINX)};", f":{machine.port(own)};")
            target = f"{LOOPBACK}:{port}; proxy_ssl_session_reuse off;"
            (machine.directory / f"conf.d/{name}.conf").write_text(re.sub(r"web\.internal:\d+;", target, text))
        run_nginx(machine, new_openssl.NGINX)
        return machine

    def _start_old_programs(self) -> None:
        machine = self._machine("old-1", {"/run/caserver/web": "run/legacy"}, "nginx")
        legacy = _FILES.format("legacy", f"{_RELOAD}\n  {_CHECK % NGINX}")
        self.join("old-1", legacy + _FILES.format("billing", _CHECK % JAVA), program=None)
        text = machine.example("nginx/server.conf").read_text()
        (machine.directory / "conf.d/server.conf").write_text(text)
        run_java(machine, "billing", machine.port(JAVA), self._application)
        run_nginx(machine)
        wait_until_accepted(partial(shake, machine.port(JAVA), machine.files("billing")))
