from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from msgspec.structs import replace

from caserver.client.client import ClientSettings
from caserver.client.leaf import Identities
from caserver.client.trust import Trust, fingerprint
from caserver.host.workload.delivery import HANGS_AFTER
from caserver.host.workload.files import read_files, write_files, written_revision
from caserver.host.workload.restart import recall, recall_in_time, remember
from caserver.host.workload.settings import Settings, read_settings
from tests.testkit.builders import mesh
from tests.testkit.builders.mesh import TRUST_DOMAIN
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.doubles.identities import Host
from tests.testkit.host.delivery import delivering
from tests.testkit.host.identity_files import KNOWN, confirmed
from tests.testkit.judges.leaks import ANY_KEY, leaks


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
    assert not leaks(settings.state_path.read_text(), ANY_KEY)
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
    remember(settings, Identities(trust=Trust(TRUST_DOMAIN, index=9, removed={root: 9})))

    assert recall(settings, Identities()).bundle is None


def two_services(tmp_path, kind_of_db="socket", **flags):
    workloads = {"web": {"directory": f"{tmp_path}/web"}, "db": {kind_of_db: f"{tmp_path}/db"}}
    return read_settings([], client=ClientSettings(), flags=flags, workloads=workloads)


def write(settings, identities, service="web", roots=slice(None), **more):
    (workload,) = (each for each in settings.workloads if each.service == service)
    bundle = replace(identities.bundle, roots=identities.bundle.roots[roots])
    write_files(workload, workload.directory, identities.leaves[service], bundle, **more)


@pytest.mark.parametrize("mode", ["a", "w"], ids=["added", "replaced"])
def test_a_service_that_edits_its_roots_changes_no_bundle(tmp_path, mode):
    settings, known = two_services(tmp_path, state_file=f"{tmp_path}/state"), confirmed(Host("web", "db"))
    write(settings, known)
    remember(settings, known)
    with (tmp_path / "web/roots.pem").open(mode) as file:
        file.write(mesh.root("ec-521"))

    assert recall(settings, Identities()) == known


@pytest.mark.parametrize("kind_of_db", ["socket", "directory"])
@pytest.mark.parametrize("has_state", [True, False])
def test_a_service_that_forges_a_version_adds_no_root_also_after_two_starts(tmp_path, kind_of_db, has_state):
    settings, host = two_services(tmp_path, kind_of_db), Host("web", "db")
    known = confirmed(host)
    if kind_of_db == "directory":
        write(settings, known, "db")
    if has_state:
        remember(settings, known)
    host.add_root()
    write(settings, host.identities)
    for _ in range(2):
        found = recall(settings, Identities())
        remember(settings, found)

        assert found.bundle == (known.bundle if has_state else None)
    assert recall(settings, known) == known


def revised(host, revision):
    known = confirmed(host)
    return replace(known, trust=replace(known.trust, revisions=tuple(map(str, range(1, revision + 1)))))


def test_files_from_before_a_rotation_take_no_root_from_other_services(tmp_path):
    settings, host = two_services(tmp_path, state_file=f"{tmp_path}/state"), Host("web", "db")
    write(settings, host.identities, revision="of a lost state file")
    write(settings, host.identities, revision="9")
    host.add_root()
    remember(settings, known := revised(host, 10))

    assert recall(settings, Identities()) == known


@pytest.mark.parametrize("marker", [None, "2", "3"])
def test_a_stale_state_file_does_not_bring_a_withdrawn_root_back(tmp_path, marker):
    settings, host = two_services(tmp_path, state_file=f"{tmp_path}/state"), Host("web", "db")
    host.add_root()
    remember(settings, revised(host, 2))
    host.add_root()
    write(settings, host.identities, roots=slice(1, None))
    (link := tmp_path / "web/.caserver-revision").unlink()
    if marker:  # former releases write none
        link.symlink_to(marker)
    found = recall(settings, Identities())

    assert (found.bundle.roots, found.untouched) == (host.identities.bundle.roots[1:2], {"web"})
    assert recall(settings, found) == found


@pytest.mark.quick(cases=6)
@pytest.mark.parametrize("is_disk_full", [True, False])
@pytest.mark.parametrize("has_revisions", [True, False])
@pytest.mark.parametrize(("revision", "starts"), [("3", 0), ("3", 1), ("", 1)])
async def test_an_outdated_state_file_returns_no_root_at_any_start(
    tmp_path, revision, starts, has_revisions, is_disk_full
):
    settings, host = two_services(tmp_path, "directory", state_file=f"{tmp_path}/state"), Host("web", "db")
    host.add_root()
    _, kept = host.identities.bundle.roots
    remember(settings, revised(host, 2) if has_revisions else confirmed(host))
    write(settings, host.identities, "db", revision="2" if has_revisions else "")
    write(settings, host.identities, roots=slice(1, None), revision=revision)
    other_mode = replace(settings, workloads=tuple(replace(each, key_mode=0o440) for each in settings.workloads))

    for each in (*[settings] * starts, other_mode):  # with another mode, the files look edited
        host.publish(found := recall(each, Identities()))
        if not is_disk_full:
            remember(each, found)
        async with delivering(host, each.workloads[0]):
            assert read_files(each.workloads[0])[1].roots == (kept,)


def test_files_that_were_written_without_a_revision_have_none(tmp_path):
    settings, host = two_services(tmp_path), Host("web", "db")
    write(settings, host.identities)

    assert written_revision(settings.workloads[0]) == ""


@pytest.mark.parametrize("revision", ["", "forgotten"])
def test_files_from_before_a_withdrawal_get_the_roots_of_the_state_file(tmp_path, revision):
    settings, host = two_services(tmp_path, state_file=f"{tmp_path}/state"), Host("web", "db")
    write(settings, host.identities, revision=revision)
    host.add_root()
    old, new = host.identities.bundle.roots
    trust = Trust(TRUST_DOMAIN, frozenset({fingerprint(new)}), 9, withdrawn=(fingerprint(old)[:8],))
    remember(settings, replace(host.identities, trust=trust))
    found = recall(settings, Identities())

    assert (found.bundle.roots, found.untouched) == ((new,), set())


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


def test_a_leaf_that_a_wrong_clock_rejects_outlasts_a_reload_and_a_restart(tmp_path):
    settings = settings_of("socket", tmp_path, state_file=f"{tmp_path}/state")
    running = replace(KNOWN, leaves={}, unused=KNOWN.leaves)
    assert recall(settings, running) == KNOWN
    remember(settings, running)

    assert recall(settings, Identities()) == KNOWN


def test_files_that_were_written_again_are_newer_than_a_stale_state_file(tmp_path):
    settings, host = two_services(tmp_path, state_file=f"{tmp_path}/state"), Host("web", "db")
    write(settings, host.identities, revision="1")
    host.add_root()
    remember(settings, revised(host, 2))
    write(settings, host.identities, roots=slice(1, None), revision="3")

    assert recall(settings, Identities()).bundle.roots == host.identities.bundle.roots[1:]


@pytest.mark.parametrize("doubt", ["other settings", "a root that has returned"])
def test_files_of_an_unknown_revision_count_as_newer(tmp_path, doubt):
    settings, host = two_services(tmp_path, state_file=f"{tmp_path}/state"), Host("web", "db")
    known = revised(host, 2)
    host.add_root()
    write(settings, host.identities, roots=slice(1, None), revision="3")
    if doubt == "other settings":
        settings = replace(settings, workloads=tuple(replace(each, key_mode=0o440) for each in settings.workloads))
    else:
        known = replace(known, trust=replace(known.trust, removed={fingerprint(host.identities.bundle.roots[1]): 4}))
    remember(settings, known)
    found = recall(settings, Identities())

    assert (found.bundle, found.untouched) == (None, {"web"})
