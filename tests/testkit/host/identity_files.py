"""The identities that a workload agent writes to files, and knows after a restart."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from caserver.client.leaf import Leaf, TrustBundle
from caserver.client.trust import Trust, fingerprint
from caserver.host.workload.files import write_files
from caserver.host.workload.settings import Workload
from tests.testkit.builders.mesh import TRUST_DOMAIN
from tests.testkit.doubles.identities import Host


def identity(host: Host, service: str = "web") -> tuple[Leaf, TrustBundle]:
    bundle = host.identities.bundle
    assert bundle is not None
    return host.identities.leaves[service], bundle


@pytest.fixture
def host() -> Host:
    return Host("web")


@pytest.fixture
def web(tmp_path: Path) -> Workload:
    return Workload("web", directory=tmp_path / "run" / "web")


def write(web: Workload, host: Host) -> Path:
    """Write the files, and return the directory of their version."""
    assert web.directory is not None
    return web.directory / write_files(web, web.directory, *identity(host))


def confirmed(host):
    """Return the identities of a host whose server has shown its roots."""
    roots = frozenset(map(fingerprint, host.identities.bundle.roots))
    return replace(host.identities, version=0, trust=Trust(TRUST_DOMAIN, roots, 5, origin="1"))


KNOWN = confirmed(Host("web"))
