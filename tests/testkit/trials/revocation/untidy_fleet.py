"""Further holders for the site, as a fleet collects them in daily work. Each host runs nginx with ``check``."""

from __future__ import annotations

import os
import shlex
import shutil
import signal
from collections.abc import Iterable
from contextlib import ExitStack

from tests.testkit.processes.cluster import agent_command, wait_for
from tests.testkit.processes.family import children_of
from tests.testkit.programs.examples import run_nginx
from tests.testkit.traffic.service_mesh import NGINX
from tests.testkit.trials.revocation.site import AGENT_FILE, RELOADS_NGINX, Site
from tests.testkit.trials.theft_drills import AGENT

_WEB = RELOADS_NGINX.format("web") + '\ncheck = "127.0.0.1:8443"'
_REMOVED = 'workload "metrics" {\ndirectory = "/run/caserver/metrics"\n}\n'
_WITH_TOKEN = (
    'servers = [{0}]\nca_file = "{1}/cluster/https-ca.pem"\ntoken_file = "{1}/web.token"\nworkload "web" {{\n{2}\n}}\n'
)
# The agent gets a host name and a machine ID of its own.
_CONTAINER = """#!/bin/sh
exec unshare --uts --mount sh -ec 'hostname -F "$0"; mount --bind "$0" /etc/machine-id; exec "$@"' {id_file} {agent} "$@"
"""


class Host:
    """A machine or container with a workload agent and nginx."""

    def __init__(self, site: Site, stack: ExitStack, name: str) -> None:
        self.name = name
        self.machine = site.machine(name)
        self.port = self.machine.port(NGINX)
        directory = self.machine.directory
        self.settings = directory / "agent.hcl"
        self.settings.write_text(AGENT_FILE.format(directory, "web", self.machine.adapt(_WEB)))
        self._id_file = directory / "machine-id"
        self._id_file.write_text(f"{name}\n")
        program = directory / "bin/container"
        program.write_text(_CONTAINER.format(id_file=self._id_file, agent=shlex.join(agent_command())))
        program.chmod(0o755)
        shutil.copy(self.machine.example("nginx/server.conf"), directory / "conf.d")
        self.agent = self.machine.agent(self.settings, program, INVOCATION_ID="1")
        self._stack = stack

    def install(self) -> None:
        self._set_system_state("running")
        self._stack.enter_context(self.agent)
        run_nginx(self.machine)

    def boot(self) -> None:
        self._set_system_state("running")
        self.agent.start()
        run_nginx(self.machine)

    def shut_down(self) -> None:
        self._set_system_state("stopping")
        self.stop()

    def stop(self) -> None:
        self.stop_nginx()
        assert self.agent.stop() == 0

    def lose_power(self) -> None:
        self.agent.kill()
        self.stop_nginx()

    def move(self) -> None:
        """Start as a new container on another machine. Only the volume with ``state_dir`` stays."""
        self.stop()
        shutil.rmtree(self.machine.files("web"))
        self._id_file.write_text(f"{self.name}-2\n")
        self.boot()

    def remove_service(self) -> None:
        assert self.agent.stop() == 0
        self.settings.write_text(self.settings.read_text().removesuffix(self.machine.adapt(_REMOVED)))
        self.agent.start()

    def stop_nginx(self) -> None:
        file = self.machine.directory / "nginx.pid"
        os.kill(int(file.read_text()), signal.SIGTERM)
        wait_for("the end of nginx", lambda: not file.exists() or None)

    def await_end_of_reload(self) -> None:
        """nginx starts its new worker 0.1 s before it stops the former one. Meanwhile, both take connections."""
        master = int((self.machine.directory / "nginx.pid").read_text())
        wait_for("the end of the former worker", lambda: len(children_of(master)) == 1 or None)

    def _set_system_state(self, state: str) -> None:
        (self.machine.directory / "bin/systemctl").write_text(f"#!/bin/sh\necho {state}\n")


CHANGES = {"moved": Host.move, "replaced": Host.move, "trimmed": Host.remove_service, "stopped": Host.stop_nginx}
ENDS = {"off": Host.shut_down, "crashed": Host.lose_power, "scrapped": Host.lose_power}


class UntidyFleet:
    """Starts hosts of ``CHANGES`` and ``ENDS`` in good order; ``stack`` ends them."""

    def __init__(self, site: Site, stack: ExitStack, names: Iterable[str]) -> None:
        self._site = site
        self.hosts = {name: Host(site, stack, name) for name in names}
        for host in self.hosts.values():
            self._admit(host)
            host.install()

    def among(self, *names: str) -> list[Host]:
        """Return those of the hosts that this fleet has."""
        return [self.hosts[name] for name in names if name in self.hosts]

    def neglect(self) -> None:
        """Change the hosts that stay on. Somebody also fetches a leaf by hand, and a job runs once."""
        for host in self.among(*CHANGES):
            CHANGES[host.name](host)
        self._site.us.type(
            "caserver cert debug -cert-out=debug.crt -key-out=debug.key",
            "mkdir job; caserver invite job -service=shop -out=job/join",
        )
        self._site.us.shell.run(f"cd job; {AGENT}")

    def switch_off(self) -> None:
        for host in self.among(*ENDS):
            ENDS[host.name](host)

    def _admit(self, host: Host) -> None:
        us = self._site.us
        if host.name == "replaced":
            us.type("caserver tokens create -service-identity=web -out=web.token")
            servers = ", ".join(f'"https://{node.address}:{node.http_port}"' for node in us)
            host.settings.write_text(_WITH_TOKEN.format(servers, us.shell.home, host.machine.adapt(_WEB)))
        elif host.name == "trimmed":
            self._site.invite(us, host.name, "web", "metrics")
            host.settings.write_text(host.settings.read_text() + host.machine.adapt(_REMOVED))
        else:
            self._site.invite(us, host.name, "web")
