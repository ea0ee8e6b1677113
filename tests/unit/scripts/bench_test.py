"""``scripts/bench compare``: statistics, chart, and measurements that must not count."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from urllib.request import Request, urlopen
from xml.etree import ElementTree as ET

import pytest

from scripts.benchmarks.chart import COLOURS, WIDTH, draw, plot, short
from scripts.benchmarks.compare import one_round
from scripts.benchmarks.results import Curve, Measurement, Ratio, Report, summarize, table
from scripts.benchmarks.targets import WORKS, openbao_signing
from scripts.benchmarks.wrk import Failed, Load, parse
from tests.testkit.programs import openbao

FIGURES = {
    "requests": 300,
    "microseconds": 1_500_000,
    "p50": 2000,
    "p99": 9000,
    "refused": 0,
    "cached": 0,
    "broken": 0,
    "late": 0,
}


def printed(**changes: int) -> str:
    """Return the output of wrk with load.lua."""
    return f'Running 1s test\nANSWER {{"a": 1}}\nREFUSED 403 no token\nFIGURES {json.dumps({**FIGURES, **changes})}\n'


def measured(*rates: float) -> list[Measurement]:
    return [Measurement(rate, p50_ms=1, p99_ms=2, cpu_us=3) for rate in rates]


ROWS = list(summarize("sign", 16, {"caserver": measured(100, 300, 200), "CFSSL": measured(200, 100, 400)}))


def test_figures_and_answers_are_read() -> None:
    figures, answers = parse(printed())

    assert (figures.rate, figures.p50, figures.p99, figures.requests) == (200, 2, 9, 300)
    assert answers == ['{"a": 1}']


@pytest.mark.parametrize("fault", [{"refused": 1}, {"cached": 1}, {"broken": 1}, {"late": 1}, {"requests": 0}])
def test_a_single_fault_makes_a_measurement_invalid(fault: dict[str, int]) -> None:
    with pytest.raises(Failed, match="403 no token"):
        parse(printed(**fault))


def test_output_without_figures_is_invalid() -> None:
    with pytest.raises(Failed, match="no figures"):
        parse("load.lua:1: syntax error\nRequests/sec: 4000\n")


def test_ratios_compare_measurements_of_the_same_round() -> None:
    product, peer = ROWS

    assert (product.rate, product.ratio) == (200, None)
    assert (peer.rate, peer.ratio) == (200, Ratio(median=0.5, lowest=0.5, highest=3))


def test_the_ratio_of_processor_time_is_above_one_if_caserver_needs_less() -> None:
    costs = {"caserver": (100, 400, 200), "OpenBao durable": (300, 200, 400)}
    rounds = {target: [Measurement(50, 1, 2, cost) for cost in each] for target, each in costs.items()}

    product, peer = summarize("sign", 1, rounds)

    assert (product.cpu_ratio, peer.cpu_ratio) == (None, Ratio(median=2, lowest=0.5, highest=3))
    *_, line = table([product, peer], WORKS)
    assert " ".join(line.split()).endswith("300 1.00 x (1.00 to 1.00) 2.00 x (0.50 to 3.00)")


def test_the_table_shows_only_measured_work() -> None:
    lines = "\n".join(table(ROWS, WORKS))

    assert "sign a CSR" in lines
    assert "0.50 x (0.50 to 3.00)" in lines
    assert "cached leaf" not in lines


def test_the_chart_is_valid_xml_with_every_rate() -> None:
    report = Report("2026-12-22", cores=2, versions={"caserver": "1", "CFSSL": "<2>"}, rounds=3, seconds=1, rows=ROWS)

    chart = ET.fromstring(draw(report, WORKS))  # noqa: S314  our own text
    texts = {element.text for element in chart.iter()}

    assert {"sign a CSR", "16", "200", "CFSSL <2>"} <= texts


def test_each_target_has_a_colour_and_a_place_in_the_legend() -> None:
    rows = list(summarize("sign", 1, {target: measured(100) for target in COLOURS}))
    report = Report("2026-12-22", cores=2, versions=dict.fromkeys(COLOURS, "1.2.3"), rounds=1, seconds=1, rows=rows)

    chart = draw(report, WORKS)

    _, *boxes = ET.fromstring(chart).iterfind(".//{*}rect")  # noqa: S314  our own text
    assert len(boxes) == 2 * len(COLOURS)
    for box in boxes:
        (name,) = box.attrib["class"].split()
        assert f".{name} {{ fill" in chart
        assert float(box.attrib["x"]) < WIDTH - 100


@pytest.mark.parametrize(("panels", "columns"), [(3, 3), (4, 2), (7, 3)])
def test_four_panels_stand_in_two_columns(panels: int, columns: int) -> None:
    rows = [row for work in list(WORKS)[:panels] for row in summarize(work, 1, {"caserver": measured(100)})]
    report = Report("2026-12-22", cores=2, versions={"caserver": "1"}, rounds=1, seconds=1, rows=rows)

    chart = ET.fromstring(draw(report, WORKS))  # noqa: S314  our own text

    assert len({title.get("x") for title in chart.iterfind(".//*[@class='title']")}) == columns


def test_plots_show_every_size_and_cost() -> None:
    curves = [
        Curve("memory", "Memory for live leaves", "MB", [(1_000, 0.26), (1_000_000, 43.0)]),
        Curve("leaf", "New leaf, by servers", "ms", [(1, 0.0)]),
    ]

    page = ET.fromstring(plot(curves, "2 cores"))  # noqa: S314  our own text
    texts = {element.text for element in page.iter()}

    assert {"Memory for live leaves", "MB", "1k", "0.26", "1M", "43", "New leaf, by servers", "2 cores"} <= texts


@pytest.mark.parametrize(
    ("rate", "shown"), [(7.4, "7"), (999, "999"), (1000, "1k"), (4772, "4.8k"), (77_000, "77k"), (1_000_000, "1M")]
)
def test_rates_are_short_in_the_chart(rate: float, shown: str) -> None:
    assert short(rate) == shown


class Refusing:
    """A target whose requests are refused."""

    name = "peer"

    def pids(self) -> list[int]:
        return []

    def load(self, work: str) -> Load | None:
        return Load("http://127.0.0.1:1/", self._check) if work == "sign" else None

    def _check(self, answers: Sequence[str]) -> None:
        raise AssertionError("the measurement was accepted")


@pytest.mark.program
def test_a_refused_request_ends_the_benchmark(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    program = tmp_path / "wrk"
    program.write_text(f"#!/bin/sh\ncat <<'END'\n{printed(refused=2)}END\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")

    with pytest.raises(SystemExit, match=r"peer, sign a CSR, 16 connections: .*403 no token"):
        list(one_round([Refusing()], [("roots", 16), ("sign", 16)], seconds=1))


def signed_by(load: Load) -> str:
    """Send the first request of a load, and return the answer."""
    method, _, header, body = Path(load.arguments[1]).read_text().splitlines()[0].split("\t")
    name, _, value = header.partition(": ")
    with urlopen(Request(load.url, body.encode(), {name: value}, method=method)) as answer:  # noqa: S310  loopback
        return answer.read().decode()


@pytest.mark.program
def test_a_certificate_that_the_durable_peer_has_not_stored_is_invalid(tmp_path: Path) -> None:
    with openbao.in_memory(tmp_path) as server:
        load = openbao_signing(server, ["web"], stores=True)
        stored = signed_by(load)
        server.ask("POST", "pki/roles/bench", {**server.ask("GET", "pki/roles/bench"), "no_store": True})

        load.check([stored])
        with pytest.raises(Failed, match="is not stored: 404"):
            load.check([stored, signed_by(load)])

        server.seal()
        with pytest.raises(Failed, match="no longer the active one"):
            load.check([stored])
