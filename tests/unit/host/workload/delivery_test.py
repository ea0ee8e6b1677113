from __future__ import annotations

import asyncio
import shutil
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import pkcs12
from msgspec.structs import replace
from structlog.testing import capture_logs

from caserver.client.leaf import Identities
from caserver.client.trust import Trust
from caserver.host.workload.files import read_files, written_revision
from caserver.host.workload.settings import Workload
from tests.testkit.builders.mesh import TRUST_DOMAIN
from tests.testkit.doubles.fakes import settle
from tests.testkit.doubles.identities import Host
from tests.testkit.host.delivery import RELOAD, delivering, web


async def test_a_service_gets_each_change_and_its_command(tmp_path: Path) -> None:
    host = Host("web", "db")
    async with delivering(host, web(tmp_path)) as rig:
        assert rig.delivery.complete.is_set()
        host.renew("db")
        await settle()
        assert rig.ran == [RELOAD]
        host.add_root()
        host.renew("web")
        await rig.clock.advance(5)

        assert read_files(web(tmp_path)) == (host.identities.leaves["web"], host.identities.bundle)
        assert rig.ran == [RELOAD, RELOAD]


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
async def test_a_reader_keeps_its_version_through_quick_changes(tmp_path, restarts):
    host, current = Host("web"), tmp_path / "web/current"
    async with AsyncExitStack() as agent:
        rig = await agent.enter_async_context(delivering(host, web(tmp_path)))
        await rig.clock.advance(3600)
        reading, key = current.resolve(), host.identities.leaves["web"].key.reveal()
        if restarts:
            await agent.aclose()
        host.renew("web")
        if restarts:
            rig = await agent.enter_async_context(delivering(host, web(tmp_path)))
        for _ in range(2):
            await rig.clock.advance(2)
            host.add_root()
            await settle()
        await rig.clock.advance(5)  # the files are compared once more
        assert (reading / "key.pem").read_text() == key


@pytest.mark.parametrize("changes", [2, 4])
async def test_replaced_keys_leave_the_disk_without_a_further_write(tmp_path, changes):
    host, written = Host("web"), []
    async with delivering(host, web(tmp_path)) as rig:
        for _ in range(changes):
            host.renew("web")
            await settle()
            written.append((tmp_path / "web/current").resolve())
        host.publish(replace(host.identities, trust=Trust(TRUST_DOMAIN, revisions=("a",))))  # no new version
        for _ in range(3):
            await rig.clock.advance(5)

        assert {each.resolve().parent for each in tmp_path.glob("web/*/key.pem")} == {*written[-2:]}


async def test_the_files_name_the_revision_of_their_roots(tmp_path):
    host = Host("web")
    host.publish(replace(host.identities, trust=Trust(TRUST_DOMAIN, revisions=("a", "b"))))
    async with delivering(host, web(tmp_path)) as rig:
        assert written_revision(web(tmp_path)) == "b"
        host.publish(replace(host.identities, trust=Trust(TRUST_DOMAIN, revisions=("c",))))
        await rig.clock.advance(10)

        assert (written_revision(web(tmp_path)), rig.ran) == ("c", [RELOAD])


async def test_a_shared_command_waits_for_the_leaf_that_a_withdrawal_breaks(tmp_path):
    host = Host("web", "db")
    host.add_root()
    host.renew("db")
    async with delivering(host, web(tmp_path), Workload("db", directory=tmp_path / "db", command=RELOAD)) as rig:
        await rig.clock.advance(5)
        rig.ran.clear()
        bundle = host.identities.bundle
        host.publish(replace(host.identities, bundle=replace(bundle, roots=bundle.roots[1:])))
        await settle()
        assert not rig.ran
        host.renew("web")
        await settle()
        assert rig.ran == [RELOAD]


async def test_after_a_restart_nothing_runs_for_files_that_are_in_use(tmp_path: Path) -> None:
    host = Host("web")
    async with delivering(host, web(tmp_path)):
        pass
    async with delivering(host, web(tmp_path)) as rig:
        assert rig.delivery.complete.is_set()
        assert not rig.ran


async def test_a_missing_leaf_delays_only_its_own_service(tmp_path: Path) -> None:
    host = Host("web")
    async with delivering(host, web(tmp_path), Workload("db", user=7)) as rig:
        assert rig.ran == [RELOAD]
        assert not rig.delivery.complete.is_set()
        host.renew("db")
        await settle()
        assert rig.delivery.complete.is_set()


async def test_files_that_cannot_be_written_are_tried_again(tmp_path: Path) -> None:
    (tmp_path / "web").write_text("not a directory")
    async with delivering(Host("web"), web(tmp_path)) as rig:
        assert not rig.delivery.complete.is_set()
        (tmp_path / "web").unlink()
        await rig.clock.advance(30)
        assert rig.delivery.complete.is_set()
        assert rig.ran == [RELOAD]


async def test_a_changed_setting_applies_with_the_next_version(tmp_path: Path) -> None:
    host = Host("web")
    async with delivering(host, web(tmp_path)) as rig:
        rig.delivery.workloads = (replace(web(tmp_path), key_mode=0o640),)
        host.publish(host.identities)
        await rig.clock.advance(5)

        assert (tmp_path / "web/key.pem").stat().st_mode & 0o777 == 0o640
        assert rig.ran == [RELOAD, RELOAD]


async def test_a_service_that_is_added_must_get_its_identity_first(tmp_path: Path) -> None:
    host = Host("web")
    async with delivering(host, web(tmp_path)) as rig:
        rig.delivery.workloads = (web(tmp_path), Workload("db", user=7))
        host.publish(host.identities)
        await settle()

        assert not rig.delivery.complete.is_set()


async def test_a_wrong_password_file_concerns_only_its_own_service(tmp_path: Path) -> None:
    (tmp_path / "password").touch()
    db = Workload("db", directory=tmp_path / "db", pkcs12_password_file=tmp_path / "password")
    async with delivering(Host("web", "db"), db, web(tmp_path)) as rig:
        assert rig.ran == [RELOAD]
        assert not rig.delivery.complete.is_set()


@pytest.mark.quick(cases=2)
@pytest.mark.parametrize(
    "name", ["", "current", "current/combined.pem", "current/roots.pem", "current/keystore.p12", "password"]
)
async def test_deleted_and_damaged_files_are_written_again(tmp_path: Path, name: str) -> None:
    host, password = Host("web"), tmp_path / "password"
    password.write_text("first")
    workload, target = replace(web(tmp_path), pkcs12_password_file=password), tmp_path / "web" / name
    async with delivering(host, workload) as rig:
        if target.is_dir():
            shutil.rmtree(target.resolve())
        else:
            (password if name == "password" else target).write_text("other")
        await rig.clock.advance(30)

        assert read_files(workload) == (host.identities.leaves["web"], host.identities.bundle)
        assert "PRIVATE KEY" in (tmp_path / "web/combined.pem").read_text()
        assert pkcs12.load_pkcs12((tmp_path / "web/keystore.p12").read_bytes(), password.read_bytes()).key
        assert rig.ran == [RELOAD, RELOAD]


async def test_a_service_with_an_expired_leaf_is_not_ready(tmp_path: Path) -> None:
    async with delivering(Host("web"), web(tmp_path)) as rig:
        assert rig.delivery.is_ready(web(tmp_path))
        rig.clock.jump(73 * 3600)

        assert (rig.delivery.is_ready(web(tmp_path)), rig.delivery.seconds_left(web(tmp_path))) == (False, 0)


async def test_a_service_is_not_ready_before_its_leaf_is_valid(tmp_path: Path) -> None:
    async with delivering(Host("web"), web(tmp_path)) as rig:
        rig.clock.jump(-3600)

        assert not rig.delivery.is_ready(web(tmp_path))


async def test_a_service_without_a_new_leaf_still_gets_new_roots(tmp_path: Path) -> None:
    host = Host("web")
    leaf = host.identities.leaves["web"]
    async with delivering(host, web(tmp_path)) as rig:
        host.publish(Identities(trust=Trust(TRUST_DOMAIN)))
        host.add_root()
        await settle()

        assert read_files(web(tmp_path)) == (leaf, host.identities.bundle)
        assert rig.delivery.missing() == ["web"]


async def test_files_that_may_be_newer_stay_until_a_server_answers(tmp_path):
    host = Host("web")
    older = host.identities
    host.add_root()
    async with delivering(host, web(tmp_path)):
        for untouched, roots in (({"web"}, 2), ((), 1)):
            host.publish(replace(older, untouched=frozenset(untouched)))
            await settle()

            assert len(read_files(web(tmp_path))[1].roots) == roots


async def test_an_outdated_leaf_with_a_shorter_chain_is_still_outdated(tmp_path):
    host = Host("web")
    leaf = host.identities.leaves["web"]
    async with delivering(host, web(tmp_path)) as rig:
        rig.delivery.outdated = [replace(leaf, chain=(*leaf.chain, b"a cross-signed certificate"))]

        assert rig.delivery.missing() == ["web"]


async def test_a_hanging_disk_is_reported_and_stops_only_its_own_service(tmp_path):
    host, db = Host("web", "db"), Workload("db", directory=tmp_path / "db")
    async with delivering(host, db, web(tmp_path)) as rig:
        rig.disk.hanging["db"] = repaired = asyncio.Event()
        await rig.clock.advance(20)
        host.add_root()
        await settle()

        assert read_files(web(tmp_path))[1] == host.identities.bundle
        assert [rig.delivery.is_ready(each) for each in (db, web(tmp_path))] == [False, True]
        repaired.set()
        await rig.clock.advance(5)
        assert (rig.delivery.is_ready(db), read_files(db)[1]) == (True, host.identities.bundle)


@pytest.mark.parametrize("root_returns", [False, True])
async def test_a_leaf_is_logged_as_rejected_while_its_root_is_gone(tmp_path, root_returns):
    host = Host("web")
    host.add_root()
    async with delivering(host, web(tmp_path)):
        with capture_logs() as logs:
            bundle = host.identities.bundle
            host.publish(replace(host.identities, bundle=replace(bundle, roots=bundle.roots[1:])))
            await settle()
            host.publish(replace(host.identities, bundle=bundle)) if root_returns else host.renew("web")
            await settle()

    assert [each["event"] for each in logs if "leaf" in each["event"]] == [
        "the trust bundle rejects the leaf; the service needs a new one",
        "leaf in use",
    ]
