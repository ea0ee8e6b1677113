"""Time from the start of ``caserver server -dev`` to the first served root: median of ten starts."""

from __future__ import annotations

import argparse
import http.client
import json
import os
import statistics
import subprocess
import time
from contextlib import suppress

from tests.testkit.processes.cluster import LOOPBACK, agent_command, free_ports, give_back

STARTS = 10
PAUSE = 0.001  # seconds between two requests
WITHIN = 30.0  # seconds


def serves_root(port: int) -> bool:
    """Return whether the server has an active root."""
    connection = http.client.HTTPConnection(LOOPBACK, port, timeout=WITHIN)
    with suppress(OSError):
        connection.request("GET", "/v1/connect/ca/roots")
        response = connection.getresponse()
        return response.status == http.client.OK and bool(json.load(response)["ActiveRootID"])
    return False


def start_once() -> float:
    """Return the milliseconds of one start."""
    ports = free_ports(3)
    listen = f"ports {{ http = {ports[0]}, server = {ports[1]}, forward = {ports[2]} }}"
    began = time.perf_counter()
    with subprocess.Popen(
        agent_command("agent", "-dev", "-hcl", listen),
        env={**os.environ, "PYTHONDONTWRITEBYTECODE": ""},  # installed packages have byte code, too
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    ) as server:
        try:
            while not serves_root(ports[0]):
                if server.poll() is not None or time.perf_counter() - began > WITHIN:
                    raise SystemExit(f"bench: the server has no root; see: caserver agent -dev -hcl '{listen}'")
                time.sleep(PAUSE)
            return (time.perf_counter() - began) * 1e3
        finally:
            server.kill()
            server.wait()
            give_back(ports)


def run(_: argparse.Namespace) -> None:
    """Start ten servers, one after another, and one before them that writes the byte code."""
    start_once()
    times = sorted(start_once() for _ in range(STARTS))
    print(f"first root after {statistics.median(times):.0f} ms (median; {times[0]:.0f} to {times[-1]:.0f} ms)")
