from __future__ import annotations

import asyncio
import stat
from contextlib import suppress
from pathlib import Path
from typing import Any, Self, cast

import pytest
from structlog.testing import capture_logs

from caserver.common.environment import InlineWorkers
from caserver.common.text.fields import Secret
from caserver.errors import NoLeader
from caserver.server.acl.permissions import Caller
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.daemon.acl_upkeep import RESET_FILE, RETRY_AFTER, ACLUpkeep, ResetFile
from caserver.server.keys.bootstrap_secret import FILE, BootstrapSecret
from caserver.server.keys.keyring import Keyring
from caserver.server.operations.acl import OfferACLMode
from caserver.server.state.stored.acl import ACLMode
from caserver.server.state.stored.commands import ACLBootstrap, ACLInitialize, Initialize, SetACLMode
from tests.testkit.builders.acl_states import MANAGEMENT, token
from tests.testkit.builders.states import CLUSTER_ID, HMAC_KEY, NOW, stored
from tests.testkit.doubles.fakes import FakeLog, ManualClock, settle
from tests.testkit.judges.faults import texts

STRICT = ACLMode(enabled=True, default_allow=False)
ON = ACLSettings(enabled=True, default_allow=False, initial_management=Secret("m"))


class Leading:
    """A leader that may be unavailable."""

    def __init__(self, log: FakeLog) -> None:
        self.log, self.asked, self.away = log, list[object](), False

    async def execute(self, caller: Caller, request: OfferACLMode) -> None:
        self.asked.append(request)
        if self.away:
            raise NoLeader
        mode = ACLMode(enabled=True, default_allow=request.default_allow)
        self.log.commit(ACLInitialize(NOW, mode, MANAGEMENT, None))


class Rig:
    def __init__(self, directory: Path | None = None, settings: ACLSettings = ON) -> None:
        self.log, self.clock, self.settings = FakeLog(), ManualClock(), settings
        self.leader, self.secret = Leading(self.log), BootstrapSecret(Keyring([bytes(32)]))
        self.upkeep = ACLUpkeep(
            self.log,
            cast("Any", self.leader),
            settings=lambda: self.settings,
            secret=self.secret,
            data_dir=directory,
            clock=self.clock,
            workers=InlineWorkers(),
        )

    async def __aenter__(self) -> Self:
        self.task = asyncio.ensure_future(self.upkeep.run())
        await settle()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.task.cancel()
        with suppress(asyncio.CancelledError):
            await self.task

    async def initialize(self) -> None:
        self.log.commit(Initialize(NOW, CLUSTER_ID, stored(), HMAC_KEY))
        await settle()


async def test_a_server_offers_its_mode_until_one_is_stored() -> None:
    async with Rig() as rig:
        assert rig.leader.asked == []
        rig.leader.away = True
        await rig.initialize()
        rig.leader.away = False
        await rig.clock.advance(RETRY_AFTER)
        await rig.clock.advance(RETRY_AFTER)

        assert rig.leader.asked == [OfferACLMode(False, Secret("m"))] * 2
        assert rig.log.state.acl.mode == STRICT


async def test_a_server_without_acls_offers_no_mode_until_a_reload() -> None:
    async with Rig(settings=ACLSettings()) as rig:
        await rig.initialize()
        assert (rig.leader.asked, rig.log.state.acl.mode) == ([], None)

        rig.settings = ON
        await rig.clock.advance(RETRY_AFTER)
        assert rig.log.state.acl.mode == STRICT


async def test_settings_that_differ_from_the_stored_mode_are_a_problem() -> None:
    with capture_logs() as lines:
        async with Rig() as rig:
            await rig.initialize()
            assert texts(rig.upkeep.faults) == {}
            rig.log.commit(SetACLMode("r", NOW, ACLMode(enabled=False, default_allow=False)))
            await rig.clock.advance(3 * RETRY_AFTER)
            ((code, reason),) = texts(rig.upkeep.faults).items()
            rig.settings = ACLSettings()
            assert texts(rig.upkeep.faults) == {}

    assert code == "ACLModeDiffers"
    assert 'says enabled, default policy "deny", but the cluster uses its stored mode, disabled' in reason
    assert [line["event"] for line in lines if line["log_level"] == "warning"] == [reason]


async def test_the_bootstrap_secret_is_in_the_data_directory_and_never_logged(tmp_path: Path) -> None:
    file = tmp_path / FILE
    with capture_logs() as lines:
        async with Rig(tmp_path) as rig:
            assert not file.exists()
            await rig.initialize()
            first = file.read_text().strip()
            assert rig.secret.is_shown(rig.log.state, Secret(first))
            rig.log.commit(ACLBootstrap("r", NOW, token("a1"), 0))
            await settle()
            second = file.read_text().strip()

            assert not rig.secret.is_shown(rig.log.state, Secret(first))
            assert rig.secret.is_shown(rig.log.state, Secret(second))

    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert [line["path"] for line in lines if "bootstrap secret" in line["event"]] == [str(file)] * 2
    assert first not in repr(lines)


async def test_writing_the_bootstrap_secret_is_retried(tmp_path: Path) -> None:
    file = tmp_path / FILE
    file.mkdir()
    with capture_logs() as lines:
        async with Rig(tmp_path, ACLSettings()) as rig:
            await rig.initialize()
            file.rmdir()
            await rig.clock.advance(RETRY_AFTER)

    assert file.is_file()
    assert [line["log_level"] for line in lines if "bootstrap secret" in line["event"]] == ["error", "info"]


async def test_the_bootstrap_secret_does_not_bring_back_a_lost_data_directory(tmp_path: Path) -> None:
    with capture_logs() as lines:
        async with Rig(tmp_path / "lost") as rig:
            await rig.initialize()

    assert not (tmp_path / "lost").exists()
    assert {line["log_level"] for line in lines if "bootstrap secret" in line["event"]} == {"error"}


def test_the_bootstrap_secret_depends_on_cluster_and_cluster_secret() -> None:
    old, new = bytes(32), bytes([1]) * 32
    log, other = FakeLog(), FakeLog()
    log.commit(Initialize(NOW, CLUSTER_ID, stored(), HMAC_KEY))
    other.commit(Initialize(NOW, "another", stored(), HMAC_KEY))
    first = BootstrapSecret(Keyring([old])).next(log.state)

    assert BootstrapSecret(Keyring([old, new])).next(log.state) == first
    assert BootstrapSecret(Keyring([new, old])).is_shown(log.state, first)  # while the cluster secret is changed
    assert not BootstrapSecret(Keyring([new])).is_shown(log.state, first)
    assert not BootstrapSecret(Keyring([old])).is_shown(other.state, first)
    assert not BootstrapSecret(Keyring([old])).is_shown(log.state, None)
    assert BootstrapSecret(Keyring([old])).next(FakeLog().state) is None


@pytest.mark.parametrize(
    ("content", "index"),
    [(b"13", 13), (b"13\n", 13), (b" 7 \n", 7), (b"", 0), (b"x13", 0), (b"-3", 0), (b"\xff", 0), (b"9" * 60, 0)],
)
def test_the_reset_file_begins_with_an_index(tmp_path: Path, content: bytes, index: int) -> None:
    (tmp_path / RESET_FILE).write_bytes(content)

    assert ResetFile(tmp_path).read() == index


def test_the_reset_file_is_removed_after_use(tmp_path: Path) -> None:
    (tmp_path / RESET_FILE).write_text("13")
    reset = ResetFile(tmp_path)

    assert reset.read() == 13
    reset.remove()
    reset.remove()
    assert reset.read() == 0
    assert list(tmp_path.iterdir()) == []


def test_an_unreadable_reset_file_has_no_index(tmp_path: Path) -> None:
    (tmp_path / RESET_FILE).mkdir()
    reset = ResetFile(tmp_path)

    assert reset.read() == 0
    reset.remove()
    assert ResetFile(None).read() == 0
    ResetFile(None).remove()
