"""How a server opens its secret, and checks its next start. The commands are real, and the test moves the clock."""

import asyncio
import json
import resource
import shutil
from contextlib import asynccontextmanager

import pytest
from structlog.testing import capture_logs

from caserver.cli import main
from caserver.cli.files.secret_files import SecretFile
from caserver.cli.setup.seal_unit import opening_fault
from caserver.common.environment import InlineWorkers
from caserver.common.net.service_manager import notify
from caserver.common.text.fields import Secret
from caserver.common.workers import DetachedWorkers
from caserver.errors import ReloadFailed
from caserver.health.codes import is_in_ready
from caserver.server.config.agent_config import AgentConfig
from caserver.server.daemon.own_secret import known_keyring
from caserver.server.daemon.reloading import Reloading
from caserver.server.daemon.sealed_secret import SealedSecret
from tests.testkit.doubles.fakes import ManualClock, settle
from tests.testkit.doubles.key_service import DOWN, HANGS, KeyService
from tests.testkit.judges.faults import texts
from tests.testkit.judges.leaks import files_in, leaks
from tests.testkit.processes.cluster import Cluster, keygen, run_cli, wait_for

PLAIN = keygen()
INTERVAL = 600


class Server:
    """The files of one server, and the parts that read them."""

    def __init__(self, directory, service, threads=None):
        self.file, self.settings = SecretFile(directory / "secret", service.sealing()), directory / "agent.hcl"
        self.data_dir = directory / "data"
        self.base = f'data_dir = "{self.data_dir}"\ncluster_secret_file = "{self.file.path}"\n'
        self.settings.write_text(self.base + service.block())
        self.file.write([PLAIN])
        self.clock, self.status, self.copied = ManualClock(), [], None
        self._threads = threads or InlineWorkers()

    def read(self):
        return AgentConfig.load([str(self.settings)], flags={}, environ={}, hostname="n1")

    def start(self):
        self.sealed = SealedSecret(
            self.read(), read=self.read, clock=self.clock, threads=self._threads, tell=self._tell, copied=self.copied
        )
        return asyncio.ensure_future(self.sealed.at_start())

    def _tell(self, status):
        self.status.append(status)
        notify({"NOTIFY_SOCKET": str(self.settings.with_name("notify"))}, f"STATUS={status}")

    @asynccontextmanager
    async def running(self):
        config = await self.start()
        parts = {"clock": self.clock, "workers": InlineWorkers(), "check_connect": repr, "sealed": self.sealed}
        self.reloading = Reloading(config, read=self.read, keyring=known_keyring(config), **parts)
        self.reloading.start(lambda *_: None, initialized=lambda: True)
        watch = asyncio.ensure_future(self.sealed.watch(lambda: self.reloading.config))
        files = asyncio.ensure_future(self.reloading.watch_files())
        await settle()
        yield self
        assert (watch.done(), files.done()) == (False, False)
        watch.cancel()
        files.cancel()

    @property
    def codes(self):
        return [code for code in texts(self.sealed.faults()) if is_in_ready(code)]

    @property
    def trial_faults(self):
        return [fault for fault in self.sealed.faults() if not is_in_ready(fault.code)]


@pytest.fixture
def server(tmp_path, service):
    return Server(tmp_path, service)


async def test_a_start_keeps_trying_with_growing_pauses_and_follows_corrected_settings(server, service):
    server.settings.write_text(server.base + service.block(open_with="false"))
    with capture_logs() as lines:
        starting = server.start()
        await server.clock.advance(100)
        server.settings.write_text("half {")
        await server.clock.advance(30)
    assert [each["retry_after"] for each in lines if "retry_after" in each] == [1, 2, 4, 8, 16, 30, 30, 30, 30]
    assert "run `caserver secret seal` on a server that still runs" in lines[0]["remedy"]
    assert "cannot be opened: open_with (false) failed" in server.status[-1]

    server.settings.write_text(server.base + service.block())
    await server.clock.advance(30)

    assert (starting.result().cluster_secrets, server.codes) == ((Secret(PLAIN),), [])


async def test_a_server_checks_rarely_whatever_its_wall_clock_does_and_notices_the_repair(server, service):
    async with server.running():
        before = len(service.calls)
        service.before("open", f"echo {PLAIN} >&2; exit 2")
        for seconds in (10**8, -2 * 10**8):
            server.clock.set_wall(seconds)
            await server.clock.advance(INTERVAL / 2 - 1)
        assert (len(service.calls), server.codes) == (before, [])

        with capture_logs() as lines:
            await server.clock.advance(INTERVAL)
        assert server.codes == ["SecretNotOpened"]
        assert len(service.calls) - before < 10
        assert not leaks(repr((lines, server.status, server.sealed.faults())), PLAIN)

        service.before("open", "")
        await server.clock.advance(120)
        assert server.codes == []


@pytest.mark.parametrize(
    "damage",
    [
        lambda server: server.file.path.unlink(),
        lambda server: server.file.path.write_text(server.file.path.read_text()[:-9]),
        lambda server: server.file.write([keygen()]),
        lambda server: server.settings.write_text(server.base),
    ],
    ids=["deleted", "cut off", "of another cluster", "without commands"],
)
async def test_a_check_reads_the_files_as_the_next_start_would(server, damage):
    async with server.running():
        damage(server)

        await server.clock.advance(INTERVAL)

        assert server.codes == ["SecretNotOpened"]


async def test_a_secret_that_a_reload_cannot_open_is_one_problem_that_ends_with_its_cause(server, service):
    async with server.running():
        server.file.write([PLAIN, keygen()])
        service.before("open", DOWN)
        with pytest.raises(ReloadFailed):
            await server.reloading.reload()
        assert (server.codes, server.reloading.faults()) == (["SecretNotOpened"], [])

        service.before("open", "")
        await server.clock.advance(15)

        assert (server.codes, server.reloading.faults()) == ([], [])
        assert server.reloading.config.cluster_secrets == (Secret(PLAIN),)


async def test_the_looks_after_a_failed_reload_run_no_command(server, service):
    async with server.running():
        correct = server.settings.read_text()
        server.settings.write_text(f'{correct}log_levle = "debug"')
        with pytest.raises(ReloadFailed):
            await server.reloading.reload()
        server.file.write([PLAIN, keygen()])
        server.settings.write_text(correct)
        before = len(service.calls)

        await server.clock.advance(20)
        assert "is not opened yet" in server.reloading.faults()[0].reason

        server.file.replace(server.file.lines()[:1])
        await server.clock.advance(3)
        assert (server.reloading.faults(), len(service.calls)) == ([], before)


async def test_without_the_key_service_a_reload_changes_all_but_the_secrets(server, service):
    async with server.running():
        server.file.write([PLAIN, keygen()])
        server.settings.write_text(f'{server.settings.read_text()}log_level = "debug"')
        service.before("open", DOWN)
        with pytest.raises(ReloadFailed, match="connection refused"):
            await server.reloading.reload()
        assert (server.reloading.config.log_level, server.codes) == ("info", ["SecretNotOpened"])

        server.file.replace(server.file.lines()[:1])
        found = await server.reloading.reload()

        assert (found.changed, found.kept[0].setting) == (("log_level",), "cluster_secret")
        assert server.reloading.config.cluster_secrets == (Secret(PLAIN),)


async def test_every_state_of_the_move_starts_and_an_unfinished_one_is_reported(server, service):
    sealed, commands = server.file.path.read_text(), service.block()
    there = [("", PLAIN, []), (commands, PLAIN, ["SecretNotSealed"]), (commands, sealed, [])]
    async with server.running():
        for block, stored, codes in (*there, *reversed(there)):
            server.settings.write_text(server.base + block)
            server.file.path.write_text(stored)

            assert "cluster_secret" not in (await server.reloading.reload()).changed
            assert server.codes == codes
            assert known_keyring(server.read()).key_ids == known_keyring(server.reloading.config).key_ids

        calls = service.calls
        server.settings.unlink()  # without commands, nothing is read or run
        await server.clock.advance(10 * INTERVAL)
        assert (service.calls, server.codes) == (calls, [])


async def test_the_generated_secret_of_a_server_that_was_single_is_reported(server):
    server.data_dir.mkdir()
    (server.data_dir / "cluster_secret").write_text(PLAIN)

    async with server.running():
        assert server.codes == ["SecretNotSealed"]


async def test_the_event_loop_runs_while_a_command_hangs_and_a_stop_ends_the_command(tmp_path, service):
    server = Server(tmp_path, service, DetachedWorkers())
    service.before("open", HANGS)
    starting = server.start()
    await DetachedWorkers().run(wait_for, "the command", lambda: service.child)

    starting.cancel()

    await asyncio.wait([starting])
    wait_for("the end of the child", service.child_has_ended, within=5)


@pytest.mark.slow
def test_sigterm_stops_a_server_that_waits_for_its_command(server, service, tmp_path):
    service.before("open", HANGS)
    settings = {"cluster_secret_file": str(server.file.path), "cluster_secret_seal": service.commands}
    with Cluster(tmp_path / "cluster", ["n1"], settings=settings) as cluster:
        cluster.start()
        wait_for("the command", lambda: service.child)

        assert cluster.stop(cluster.nodes[0], within=5) == 0

    wait_for("the end of the child", service.child_has_ended, within=5)


async def test_a_check_without_a_free_file_descriptor_does_not_end_the_server(server):
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    async with server.running():
        resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
        try:
            await server.clock.advance(INTERVAL)
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        assert server.codes == ["SecretNotOpened"]

        await server.clock.advance(120)

        assert server.codes == []


async def test_a_reload_does_not_hide_a_file_that_lacks_the_secret_in_use(server):
    async with server.running():
        server.file.write([keygen()])

        await server.sealed.at_reload(server.reloading.config)

        assert "its settings lack key" in texts(server.sealed.faults())["SecretNotOpened"]


@pytest.mark.slow
def test_doctor_names_a_server_without_commands_while_another_is_sealed(server, service, tmp_path):
    with Cluster(tmp_path / "cluster", ["n1", "n2"], secret=PLAIN) as cluster:
        sealed, plain = cluster.start_ready()

        def warnings(node):
            said = run_cli("doctor", f"-http-addr={node.url}").stdout
            return [each for each in said.splitlines() if "SecretNotSealed" in each]

        def seal(node):
            settings = {"cluster_secret": server.file.path.read_text().strip(), "cluster_secret_seal": service.commands}
            node.config_file.write_text(json.dumps(json.loads(node.config_file.read_text()) | settings))
            assert node.put("/v1/agent/reload").json()["Changed"] == ["cluster_secret_seal"]

        assert warnings(plain) == []
        seal(sealed)
        for node in cluster:
            (line,) = warnings(node)
            assert line.startswith("WARN")
            assert "n2 stores a plain secret, although n1 has commands to seal it" in line
        seal(plain)
        assert warnings(plain) == []


@pytest.mark.parametrize(
    "change", [lambda file: file.unlink(), lambda file: file.write_text("damaged")], ids=["deleted", "damaged"]
)
async def test_a_server_with_a_copy_reports_a_changed_original_until_it_gets_that(server, tmp_path, change):
    original = shutil.copy(server.file.path, tmp_path / "original")
    server.copied = (original, server.file.path)
    async with server.running():
        await server.clock.advance(INTERVAL)
        assert server.codes == []

        change(original)
        await server.clock.advance(INTERVAL)
        found = await server.reloading.reload()  # by the API, which renews no copy
        assert f"{original} has changed" in found.kept[0].remedy
        assert f"{original} has changed" in texts(server.sealed.faults())["SecretNotOpened"]

        server.file.write([PLAIN])
        shutil.copy(server.file.path, original)
        await server.reloading.reload()
        assert server.codes == []


async def test_the_verdict_on_a_former_file_says_nothing_about_one_that_was_sealed_anew(server, service):
    def fault():
        shown = f"SubState=running\nStatusText={server.status[-1]}"
        return opening_fault(lambda _: (0, shown), server.file.lines(), service.sealing())

    async with server.running():
        assert fault() == ""

        SecretFile(server.file.path, service.sealing()).write([PLAIN])
        assert fault() is None

        await server.reloading.reload()
        assert fault() == ""


async def test_the_checks_begin_when_a_reload_brings_the_commands(server, service):
    server.settings.write_text(server.base)
    server.file.path.write_text(PLAIN)
    async with server.running():
        server.settings.write_text(server.base + service.block())
        server.file.write([PLAIN])
        await server.reloading.reload()
        await settle()
        service.before("open", DOWN)

        await server.clock.advance(INTERVAL)

        assert server.codes == ["SecretNotOpened"]


@pytest.mark.slow
async def test_a_server_seals_the_secret_in_its_memory_but_only_on_request(server, tmp_path, capsys):
    new = KeyService(tmp_path / "new")
    seal = ["secret", "seal", "-no-reload", f"-config-file={server.settings}"]
    server.data_dir.mkdir()
    async with server.running():
        server.settings.write_text(server.base + new.block())
        await server.reloading.reload()
        assert (server.codes, "seal" in new.calls) == (["SecretNotOpened"], False)

        assert main(seal, {}) == 1
        assert "Reload the server, and run this again" in capsys.readouterr().err
        new.before("seal", f"rm seal.sh; {DOWN}")
        await server.reloading.reload()
        assert main(seal, {}) == 1
        assert "connection refused" in capsys.readouterr().err
        await server.reloading.reload()
        assert not leaks(files_in(tmp_path), PLAIN)
        assert main(seal, {}) == 0

        await server.reloading.reload()
        assert (server.codes, list(server.data_dir.iterdir())) == ([], [])
        assert SecretFile(server.file.path, new.sealing()).read() == [PLAIN]


def test_no_server_is_asked_while_the_commands_fail(server, service):
    server.data_dir.mkdir()
    service.before("open", DOWN)

    assert main(["secret", "seal", "-no-reload", f"-config-file={server.settings}"], {}) == 1

    assert list(server.data_dir.iterdir()) == []


@pytest.mark.parametrize(("afterwards", "codes"), [(DOWN, ["SecretNotOpened"]), ("", [])])
async def test_a_trial_on_request_is_pending_until_later_checks_decide(server, service, afterwards, codes):
    async with server.running():
        service.before("open", DOWN)

        await server.sealed.try_now(lambda: server.reloading.config)

        assert ([fault.code for fault in server.trial_faults], server.codes) == (["SecretTrialFails"], [])
        service.before("open", afterwards)
        await server.clock.advance(30)
        assert (server.trial_faults, server.codes) == ([], codes)


async def test_callers_in_a_loop_share_one_trial(server, service):
    async with server.running():
        before = len(service.calls)

        for _ in range(3):
            await server.sealed.try_now(lambda: server.reloading.config)

        assert len(service.calls) == before + 1


async def test_a_failed_reload_ends_the_grace_of_a_trial(server, service):
    async with server.running():
        service.before("open", DOWN)
        await server.sealed.try_now(lambda: server.reloading.config)

        await server.sealed.at_reload(server.reloading.config)

        assert server.codes == ["SecretNotOpened"]


async def test_the_end_of_a_short_outage_is_noticed_within_the_grace(server, service):
    async with server.running():
        service.before("open", DOWN)
        await server.sealed.try_now(lambda: server.reloading.config)
        await server.clock.advance(13)
        service.before("open", "")

        await server.clock.advance(5)

        assert (server.trial_faults, server.codes) == ([], [])


async def test_a_slow_trial_that_has_passed_is_not_repeated_at_once(tmp_path, service):
    class SlowThreads(InlineWorkers):
        seconds = 0

        async def run(self, function, *arguments):
            await server.clock.sleep(self.seconds)
            return await super().run(function, *arguments)

    server = Server(tmp_path, service, threads := SlowThreads())
    async with server.running():
        threads.seconds = 4
        pending = []
        for _ in range(2):
            await asyncio.gather(server.sealed.try_now(lambda: server.reloading.config), server.clock.advance(7))
            pending.append(len(server.trial_faults))
            await server.clock.advance(10)

    assert pending == [1, 0]


@pytest.mark.parametrize(
    ("line", "is_reported"), [('log_level = "cluster_secret"', False), ('cluster_secret = "short"', True)]
)
async def test_only_a_fault_in_a_setting_of_the_secret_counts_against_the_secret(server, service, line, is_reported):
    async with server.running():
        server.settings.write_text(f"{line}\n{server.base}{service.block()}")
        with capture_logs() as lines:
            await server.clock.advance(INTERVAL + 1)

    assert any("faults" in logged for logged in lines) == is_reported
