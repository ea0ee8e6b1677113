"""etcd and Mosquitto with the files of ``deploy/examples``, as units that ``systemctl try-restart`` restarts."""

from __future__ import annotations

import math
import os
import re
import shutil
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Self

from tests.testkit.builders.web_certs import Pair, client_context
from tests.testkit.programs.examples import Machine
from tests.testkit.traffic.callers import ETCD, MQTT, Dialogue, served_leaf, wait_until_accepted
from tests.testkit.waiting import HANG_LIMIT


class Unit:
    """A program that runs as the user with its name. As a context manager it starts it, and follows ``systemctl``."""

    def __init__(
        self, machine: Machine, name: str, service: str, port: int, dialogue: Dialogue, command: Sequence[str | Path]
    ) -> None:
        self.files, self.port, self.dialogue = machine.files(service), machine.port(port), dialogue
        self.client = self.files  # of a service that the program admits
        self.call: Callable[[], object] = self._converse  # raises OSError until the program serves
        self.turn = threading.Lock()  # units that share it never restart together
        self._address = machine.address
        self.restarts = list[tuple[float, float]]()  # monotonic beginning and end; infinity during a restart
        self._run = partial(machine.run, name, *command, user=name)
        self._pipe = machine.directory / f"{name}.restart"
        self._thread = threading.Thread(target=self._follow, daemon=True)
        self._has_ended = False

    def __enter__(self) -> Self:
        self._start()
        os.mkfifo(self._pipe)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._has_ended = True
        while self._thread.is_alive():
            os.close(os.open(self._pipe, os.O_RDONLY | os.O_NONBLOCK))
            self._thread.join(0.1)
        self._process.kill()  # the last member of an etcd would wait for a successor

    def wait_until_started(self) -> None:
        """Wait until the program accepts its client."""
        wait_until_accepted(self.call)

    def was_down(self, since: float) -> bool:
        return any(end > since for _, end in self.restarts)

    def _converse(self) -> object:
        pair = Pair(self.client / "combined.pem", self.client / "combined.pem")
        return served_leaf(self.port, self.dialogue, client_context(None, pair), self._address)

    def _start(self) -> None:
        self._process = self._run()
        self._pipe.with_suffix(".unit").write_text(f"HUP {self._process.pid}\n")

    def _follow(self) -> None:
        while True:
            with self._pipe.open("w") as caller, self.turn:  # waits for systemctl
                if self._has_ended:
                    return
                os.mkfifo(following := self._pipe.with_suffix(".next"))  # one pipe for each caller
                following.replace(self._pipe)
                self.restarts.append((began := time.monotonic(), math.inf))
                self._process.terminate()
                self._process.wait(HANG_LIMIT)
                self._start()
                self.wait_until_started()
                self.restarts[-1] = began, time.monotonic()
                caller.write("started\n")


def mosquitto(machine: Machine) -> Unit:
    return Unit(machine, "mosquitto", "mqtt", 8883, MQTT, ["mosquitto", "-c", machine.example("mosquitto/mesh.conf")])


def etcd(
    machine: Machine, members: Sequence[Machine] = (), client: Path | None = None, *, peer_tls: bool = True
) -> Unit:
    """Return a single etcd, or one of these members. ``client`` has the files of the service that it admits."""
    scheme, name = "https" if peer_tls else "http", machine.directory.name
    peers = {each.directory.name: f"{scheme}://{each.address}:{each.port(2380)}" for each in members or [machine]}
    (data := machine.directory / "etcd").mkdir(mode=0o700)
    shutil.chown(data, "etcd")
    shipped = dict(re.findall(r"^(ETCD_\w+)=(.*)$", machine.example("etcd/etcd.env").read_text(), re.MULTILINE))
    own = {
        "ETCD_NAME": name,
        "ETCD_ADVERTISE_CLIENT_URLS": shipped["ETCD_LISTEN_CLIENT_URLS"],
        "ETCD_INITIAL_ADVERTISE_PEER_URLS": peers[name],
        "ETCD_INITIAL_CLUSTER": ",".join(map("=".join, peers.items())),
        "ETCD_LISTEN_PEER_URLS": shipped["ETCD_LISTEN_PEER_URLS"].replace("https", scheme),
    }
    assert own.keys() <= shipped.keys()
    unit = Unit(machine, "etcd", "etcd", 2379, ETCD, ["env", *map("=".join, (shipped | own).items()), "etcd"])
    unit.client = client or unit.files
    return unit
