"""Results of ``scripts/bench compare``: medians over the rounds, and ratios within each round."""

from __future__ import annotations

import statistics
from collections.abc import Iterator, Mapping, Sequence

import msgspec

PRODUCT = "caserver"
OPENBAO_DURABLE = "OpenBao durable"  # three voters that store each certificate
OPENBAO_NO_STORE = "OpenBao no-store"
CFSSL = "CFSSL no-store"


class Measurement(msgspec.Struct, frozen=True):
    """One measurement of one target."""

    rate: float  # requests per second
    p50_ms: float
    p99_ms: float
    cpu_us: float  # processor time of all servers for one request


class Ratio(msgspec.Struct, frozen=True):
    """A rate of caserver divided by that of the peer, in the same round."""

    median: float
    lowest: float
    highest: float

    @classmethod
    def of(cls, dividends: Sequence[float], divisors: Sequence[float]) -> Ratio:
        """Divide the figures of each round."""
        ratios = [dividend / divisor for dividend, divisor in zip(dividends, divisors, strict=True)]
        return cls(statistics.median(ratios), min(ratios), max(ratios))

    def __str__(self) -> str:
        return f"{self.median:.2f} x ({self.lowest:.2f} to {self.highest:.2f})"


class Row(msgspec.Struct, frozen=True):
    """Medians of one target doing one kind of work over a number of connections."""

    work: str
    connections: int
    target: str
    rate: float
    p50_ms: float
    p99_ms: float
    cpu_us: float
    rates: list[float]  # of each round
    ratio: Ratio | None  # of a peer: requests per second
    cpu_ratio: Ratio | None  # of a peer: requests per second of processor time


class Report(msgspec.Struct, frozen=True):
    """The results, as ``--json`` writes them."""

    date: str
    cores: int
    versions: dict[str, str]  # of each target
    rounds: int
    seconds: int
    rows: list[Row]


class Curve(msgspec.Struct, frozen=True):
    """How one cost grows."""

    name: str
    title: str
    unit: str
    points: list[tuple[int, float]]  # size and cost


Rounds = Mapping[str, Sequence[Measurement]]  # of each target, in the order of the rounds


def summarize(work: str, connections: int, rounds: Rounds) -> Iterator[Row]:
    """Return a row for each target."""
    product_rates = [each.rate for each in rounds[PRODUCT]]
    product_costs = [each.cpu_us for each in rounds[PRODUCT]]
    for target, measured in rounds.items():
        rates = [each.rate for each in measured]
        costs = [each.cpu_us for each in measured]
        yield Row(
            work,
            connections,
            target,
            rate=statistics.median(rates),
            p50_ms=statistics.median(each.p50_ms for each in measured),
            p99_ms=statistics.median(each.p99_ms for each in measured),
            cpu_us=statistics.median(costs),
            rates=rates,
            ratio=None if target == PRODUCT else Ratio.of(product_rates, rates),
            cpu_ratio=None if target == PRODUCT else Ratio.of(costs, product_costs),
        )


def table(rows: Sequence[Row], works: Mapping[str, str]) -> Iterator[str]:
    """Return the lines of the table; ``works`` has the title of each kind of work."""
    columns = ("connections", "", "requests/s", "p50 ms", "p99 ms", "cpu us", "caserver, per second", "per cpu second")
    head = "{:>13}  {:<16}{:>11}{:>10}{:>10}{:>9}  {:<26}{}".format(*columns)
    for work, title in works.items():
        found = [row for row in rows if row.work == work]
        if found:
            yield f"\n{title}\n{head}"
        for row in found:
            yield (
                f"{row.connections:>13}  {row.target:<16}{row.rate:>11,.0f}{row.p50_ms:>10.2f}{row.p99_ms:>10.2f}"
                f"{row.cpu_us:>9.0f}  {row.ratio or ''!s:<26}{row.cpu_ratio or ''}"
            ).rstrip()
