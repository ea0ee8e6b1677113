"""Settings and fixtures for all tests."""

from __future__ import annotations

import gc
import os
import re
import shutil
from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING

import pytest
import structlog
from hypothesis import HealthCheck, settings

from caserver.cli.frame.garbage import loading
from tests import durations, parts, skips
from tests.testkit import seeds

if TYPE_CHECKING:
    from tests.testkit.programs.openbao import Server
    from tests.testkit.programs.vault import VaultLab
    from tests.testkit.programs.vault_cluster import Balancer, VaultCluster

# The slowest files of `scripts/test slow`, which prints them.
LONGEST = (
    "e2e/revocation",
    "sim/mesh/mesh",
    "cluster/rollback",
    "cluster/release_samples",
    "features/tls_secrets/evidence",
    "fault/vault_errors",
    "contract/host/workload/once_check",
    "releases/outputs",
    "fault/vault_kill",
    "sim/simulator",
    "fault/soak",
    "e2e/check",
)
WAITING_TIERS = ("tests/cluster/", "tests/fault/", "tests/e2e/")  # their tests mostly wait for real servers
WAITING_SHARE = 0.7  # of the run, after which all their files have begun

# A failed assertion of these helpers shows its values, as in a test file. This must precede their import.
for folder in ("api", "builders", "cli", "client", "host", "judges", "processes", "programs", "rigs"):
    pytest.register_assert_rewrite(f"tests.testkit.{folder}")

# A slow machine must not fail a property test, and every machine must try the same examples.
settings.register_profile(
    "steady", deadline=None, derandomize=not seeds.OFFSET, suppress_health_check=[HealthCheck.too_slow], print_blob=True
)
settings.load_profile("steady")

_OF_CLIENTS = re.compile(r"(CASERVER|CONSUL)_(HTTP_|CLIENT_|TLS_|CACERT|CAPATH)|KUBERNETES_SERVICE_")


def pytest_addoption(parser: pytest.Parser) -> None:
    skips.add_option(parser)
    parts.add_options(parser)
    durations.add_option(parser)


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(skips.Skips(config))
    config.pluginmanager.register(parts.Parts(config))
    config.pluginmanager.register(durations.Durations(config))
    gc.set_threshold(20_000)  # each full collection scans all modules and thousands of tests
    os.environ["SSL_CERT_FILE"] = os.devnull  # no test needs public roots, which aiohttp parses twice in every server
    for name in [*filter(_OF_CLIENTS.match, os.environ)]:  # in an admin shell, tests would call the real cluster
        del os.environ[name]
    # By default, structlog draws a traceback with rich, which blocks the event loop for seconds.
    structlog.get_config()["processors"][-1].exception_formatter = structlog.dev.plain_traceback


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Start the longest files first, so that no worker ends long after the others. Then let computing fill the waits."""
    files = dict.fromkeys(item.nodeid.partition("::")[0] for item in items)
    places = dict[str, float]()
    for is_waiting, share in ((True, WAITING_SHARE), (False, 1)):
        group = [file for file in files if file.startswith(WAITING_TIERS) == is_waiting]
        places |= {file: share * number / len(group) for number, file in enumerate(group)}
    places |= {f"tests/{name}_test.py": place for place, name in enumerate(LONGEST, -len(LONGEST))}
    items.sort(key=lambda item: places[item.nodeid.partition("::")[0]])


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Exclude modules and tests from garbage collection: they live until the end, and scanning them takes long."""
    with loading():
        return (yield)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if seeds.OFFSET:
        terminalreporter.write_line(
            f"To repeat this run or one of its tests: scripts/test --seed={seeds.OFFSET} [TEST]"
        )


@pytest.fixture(scope="module", autouse=True)
def small_heap() -> None:
    """Free the garbage of earlier files, and exclude the surviving objects from later collections.

    Each event loop looks at all uncollected tasks when it closes. And a simulator ends with ``gc.unfreeze``.
    """
    gc.collect()
    gc.freeze()


@pytest.fixture(scope="session", autouse=True)
def preloaded_servers() -> Iterator[None]:
    """Fork servers, agents and commands from templates."""
    from tests.testkit.processes.cluster import Cluster
    from tests.testkit.processes.preloaded import Templates

    Cluster.templates = Templates()
    yield
    Cluster.templates.close()


@pytest.fixture
def programs_of_examples(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the examples load on a bare machine: the agent refuses a command whose program is missing."""
    directory = tmp_path_factory.mktemp("bin")
    for name in ("nginx", "systemctl"):
        (directory / name).touch(mode=0o755)
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:{directory}")


@pytest.fixture(scope="session")
def openbao(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """Start one OpenBao in memory for all tests. Each test must use its own paths."""
    from tests.testkit.programs.openbao import in_memory

    with in_memory(tmp_path_factory.mktemp("openbao")) as server:
        yield server


@pytest.fixture(scope="session")
def hashicorp(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """Start one HashiCorp Vault in memory, shared like ``openbao``."""
    from tests.testkit.programs.openbao import in_memory

    program = shutil.which("vault")
    if program is None:
        pytest.skip("HashiCorp Vault is not on the PATH")
    with in_memory(tmp_path_factory.mktemp("hashicorp"), program) as server:
        yield server


@pytest.fixture(scope="module")
def vault_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[VaultCluster]:
    """Start three OpenBao servers for the tests of one file. A test that causes a failover ends with ``repair``."""
    from tests.testkit.programs.vault_cluster import three_servers

    with three_servers(tmp_path_factory.mktemp("vault-cluster")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def vault_balancer(vault_cluster: VaultCluster) -> Iterator[Balancer]:
    if shutil.which("haproxy") is None:
        pytest.skip("needs Debian's package haproxy")
    with vault_cluster.haproxy() as balancer:
        yield balancer


@pytest.fixture
def at_active(vault_cluster: VaultCluster) -> Server:
    return vault_cluster.active()


@pytest.fixture
def at_standby(vault_cluster: VaultCluster) -> Server:
    return vault_cluster.standbys()[0]


@pytest.fixture
def behind_haproxy(vault_balancer: Balancer) -> Server:
    return vault_balancer.to_all


@pytest.fixture
def vault_server(request: pytest.FixtureRequest) -> Server:
    """Return the shared OpenBao. A test with the mark ``both_programs`` runs again with HashiCorp Vault."""
    server: Server = request.getfixturevalue(getattr(request, "param", "openbao"))
    return server


@pytest.fixture
def vault(vault_server: Server) -> Iterator[VaultLab]:
    """Create Vault providers on the shared server."""
    from tests.testkit.programs.vault import VaultLab

    lab = VaultLab(vault_server)
    yield lab
    lab.close()
