from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from msgspec.structs import replace

from caserver.client.client import ClientSettings
from caserver.client.leaf import Identities
from caserver.client.trust import Trust, fingerprint
from caserver.workload.delivery import HANGS_AFTER
from caserver.workload.files import write_files
from caserver.workload.restart import recall, recall_in_time, remember
from caserver.workload.settings import Settings, read_settings
from tests.testkit.fakes import ManualClock
from tests.testkit.identities import Host
from tests.testkit.mesh import TRUST_DOMAIN

KNOWN = replace(Host("web").identities, version=0, trust=Trust(TRUST_DOMAIN, origin="1"))


def settings_of(kind: str, tmp_path: Path, **flags: str) -> Settings:
    return read_settings([], client=ClientSettings(), flags=flags, workloads={"web": {kind: f"{tmp_path}/web"}})


def with_files(tmp_path: Path) -> tuple[Settings, str]:
    """Write the files of a service; return the settings, and the fingerprint of the root."""
    settings = settings_of("directory", tmp_path)
    assert KNOWN.bundle is not None
    write_files(settings.workloads[0], tmp_path / "web", KNOWN.leaves["web"], KNOWN.bundle)
    return settings, fingerprint(KNOWN.bundle.roots[0])


def test_beside_a_socket_no_key_is_saved_and_no_root_is_read(tmp_path: Path) -> None:
    settings = settings_of("socket", tmp_path)
    remember(settings, KNOWN)
    assert "PRIVATE" not in settings.state_path.read_text()
    remember(replace(settings, state_file=settings.state_path), KNOWN)

    assert recall(settings, Identities()) == Identities(trust=KNOWN.trust)


def test_a_named_state_file_keeps_everything(tmp_path: Path) -> None:
    settings = settings_of("socket", tmp_path, state_file=f"{tmp_path}/new/state")
    remember(settings, KNOWN)

    assert recall(settings, Identities()) == KNOWN


@pytest.mark.parametrize("content", [None, b"", b"\xff", b'{"trust": 1}'], ids=["missing", "empty", "binary", "wrong"])
def test_without_a_usable_state_file_the_files_name_the_ca(tmp_path: Path, content: bytes | None) -> None:
    settings, root = with_files(tmp_path)
    if content is not None:
        settings.state_path.write_bytes(content)

    assert recall(settings, Identities()) == replace(KNOWN, trust=Trust(TRUST_DOMAIN, frozenset({root})))


def test_stale_files_do_not_bring_a_withdrawn_root_back(tmp_path: Path) -> None:
    settings, root = with_files(tmp_path)
    remember(settings, Identities(trust=Trust(TRUST_DOMAIN, removed={root: 9})))

    assert recall(settings, Identities()).bundle is None


async def test_a_hanging_disk_delays_a_start_but_not_a_reload():
    class Hanging:
        async def run(self, *_):
            await asyncio.Event().wait()

    clock, running = ManualClock(), Identities(3, trust=Trust("ours.consul"))
    reload, start = (
        asyncio.ensure_future(recall_in_time(None, each, clock, Hanging())) for each in (running, Identities())
    )
    await clock.advance(HANGS_AFTER)

    assert (reload.result(), start.done()) == (running, False)
    start.cancel()
