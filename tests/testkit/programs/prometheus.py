"""A real Prometheus on loopback with the files of ``deploy/monitoring``, in which only targets and durations differ."""

from __future__ import annotations

import json
import re
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import yaml

from tests.testkit.processes.cluster import LOOPBACK, ROOT, SLOW_POLL, dies_with_us, free_ports, give_back, wait_for
from tests.testkit.traffic.callers import wait_until_accepted
from tests.testkit.waiting import HANG_LIMIT

MONITORING = ROOT / "deploy" / "monitoring"
ALERTS = MONITORING / "caserver-alerts.yml"
RULES = [rule for group in yaml.safe_load(ALERTS.read_text())["groups"] for rule in group["rules"]]
ALERT_RULES = [rule for rule in RULES if "alert" in rule]
PANELS = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
INTERVAL = 1  # seconds between two scrapes, between two evaluations, and until an alert fires


@dataclass(frozen=True, slots=True)
class Prometheus:
    """The HTTP API of a running Prometheus."""

    port: int

    def get(self, path: str, **query: object) -> Any:
        """Return the data of an answer; OSError while Prometheus starts."""
        with closing(HTTPConnection(LOOPBACK, self.port, timeout=HANG_LIMIT)) as connection:
            connection.request("GET", f"/api/v1/{path}?{urlencode(query)}")
            response = connection.getresponse()
            body = response.read()
        if response.status != 200:
            raise ConnectionError(f"{path} {query}: {response.status} {body!r}")
        return json.loads(body)["data"]

    def query(self, expression: str) -> list[dict[str, str]]:
        """Return the labels of each series that has a value now."""
        return [each["metric"] for each in self.get("query", query=expression)["result"]]

    def has_seen(self, expression: str) -> bool:
        """Return whether an expression had a value in the last hour."""
        now = time.time()
        return bool(self.get("query_range", query=expression, start=now - 3600, end=now, step=INTERVAL)["result"])

    def firing(self, name: str, **labels: str) -> str | None:
        """Return the link to the remedy if an alert with these labels fires."""
        for alert in self.get("alerts")["alerts"]:
            if alert["state"] == "firing" and alert["labels"].items() >= {"alertname": name, **labels}.items():
                return alert["annotations"]["runbook_url"].removeprefix("caserver/docs/")
        return None

    def wait_for_all(self, metric: str, value: float, *, within: float = HANG_LIMIT) -> None:
        """Wait until each series of a metric has this value in a scrape that begins from now on."""
        every = f"count(timestamp({metric}) > {time.time()} and {metric} == {value}) == count({metric})"
        wait_for(f"{metric} == {value}", lambda: self.query(every) or None, within=within, poll=SLOW_POLL)

    def wait_until_quiet(self) -> None:
        """Wait until every target answers, and no alert is pending or firing. Warnings may last until leaves expire."""

        def is_quiet() -> bool | None:
            return (
                all(alert["labels"]["alertname"] == "CaserverCheckWarns" for alert in self.get("alerts")["alerts"])
                or None
            )

        for _ in range(2):  # in the second round, the rules have seen the scrapes of the first
            self.wait_for_all("up", 1)
            wait_for("the end of all alerts", is_quiet, poll=SLOW_POLL)


@contextmanager
def prometheus(directory: Path, targets: Mapping[str, Sequence[str]]) -> Iterator[Prometheus]:
    """Run Prometheus. ``directory`` has the files that monitoring.md installs, ``targets`` the addresses of each job."""
    config = yaml.safe_load(_shortened((MONITORING / "prometheus.yml").read_text()))
    for job in config["scrape_configs"]:
        job["static_configs"] = [{"targets": list(targets[job["job_name"]])}]
    (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
    rules = directory / ALERTS.name
    rules.write_text(_shortened(rules.read_text()))
    (port,) = free_ports(1)
    api = Prometheus(port)
    command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data", "--log.level=error"]
    with subprocess.Popen(
        dies_with_us([*command, f"--web.listen-address={LOOPBACK}:{port}"]), cwd=directory
    ) as process:
        try:
            wait_until_accepted(lambda: api.get("alerts"))
            yield api
        except AssertionError as exc:
            exc.add_note(f"alerts: {api.query('ALERTS')}")
            raise
        finally:
            process.kill()
            give_back([port])


def _shortened(text: str) -> str:
    text = text.replace("[10m]", f"[{2 * INTERVAL}s]")  # drills in a row look like a fault that keeps returning
    return re.sub(r"^( *(?:for|interval|scrape_interval)): \w+$", rf"\1: {INTERVAL}s", text, flags=re.MULTILINE)
