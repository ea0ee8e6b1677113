"""Load from ``wrk``, because a client in Python would be slower than the servers."""

from __future__ import annotations

import http.client
import json
import subprocess
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

SCRIPT = Path(__file__).with_name("load.lua")
_START_UP = 30  # seconds that wrk may take beyond its measurement


class Failed(Exception):
    """A measurement is invalid: a request failed, or an answer is wrong."""


@dataclass(frozen=True, slots=True)
class Load:
    """Requests to one server, and the check of a sample of the answers."""

    url: str
    check: Callable[[Sequence[str]], None]  # raises Failed
    headers: Mapping[str, str] = field(default_factory=dict)
    arguments: Sequence[str] = ("same",)  # of load.lua
    sample: str = ""  # end of the path of the request whose answer is checked, if load.lua looks at none


class Varied(NamedTuple):
    """One of the requests that load.lua sends in turn."""

    method: str
    path: str  # after that of ``Load.url``
    header: str  # name and value
    body: str = ""  # one line


def write_requests(file: Path, requests: Iterable[Varied]) -> str:
    """Write requests for load.lua, and return the name of the file."""
    file.write_text("".join("\t".join(each) + "\n" for each in requests))
    return str(file)


@dataclass(frozen=True, slots=True)
class Figures:
    """Results of one measurement."""

    rate: float  # requests per second
    p50: float  # milliseconds
    p99: float
    requests: int


def command(load: Load, connections: int, seconds: int) -> list[str]:
    """Return the command that sends the requests."""
    headers = [argument for name, value in load.headers.items() for argument in ("-H", f"{name}: {value}")]
    options = ["-t1", f"-c{connections}", f"-d{seconds}s", "-s", str(SCRIPT), *headers]
    return ["wrk", *options, load.url, "--", *load.arguments]


def measure(load: Load, connections: int, seconds: int) -> Figures:
    """Send requests over this number of connections. Failed unless every answer has the status 200."""
    done = subprocess.run(
        command(load, connections, seconds),
        capture_output=True,
        text=True,
        timeout=seconds + _START_UP,
        check=False,
    )
    if done.returncode != 0:
        raise Failed(f"wrk ended with {done.returncode}: {done.stderr or done.stdout}")
    figures, answers = parse(done.stdout + done.stderr)
    load.check(answers or [fetch(load)])
    return figures


def parse(output: str) -> tuple[Figures, list[str]]:
    """Return the figures and the sample of answers that load.lua printed."""
    lines = [line.partition(" ") for line in output.splitlines()]
    found = next((json.loads(text) for name, _, text in lines if name == "FIGURES"), None)
    if found is None:
        raise Failed(f"wrk printed no figures: {output}")
    faults = [f"{found[name]} {name}" for name in ("refused", "cached", "broken", "late") if found[name]]
    if faults or not found["requests"]:
        refusal = next((text for name, _, text in lines if name == "REFUSED"), "")
        raise Failed(f"of {found['requests']} requests {', '.join(faults) or 'none answered'} {refusal}")
    rate = found["requests"] / found["microseconds"] * 1e6
    figures = Figures(rate, p50=found["p50"] / 1e3, p99=found["p99"] / 1e3, requests=found["requests"])
    return figures, [text for name, _, text in lines if name == "ANSWER"]


def fetch(load: Load) -> str:
    """Send one request, and return the body of the answer."""
    url = urlsplit(load.url)
    connection = http.client.HTTPConnection(url.netloc, timeout=_START_UP)
    try:
        connection.request("GET", url.path + load.sample, headers=dict(load.headers))
        response = connection.getresponse()
        body = response.read().decode()
    finally:
        connection.close()
    if response.status != http.client.OK:
        raise Failed(f"{response.status} from {load.url}: {body}")
    return body
