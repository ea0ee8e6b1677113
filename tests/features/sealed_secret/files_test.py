"""The settings, and the commands that read or write a file of secrets. ``tests/e2e/sealed_*`` runs them with real servers."""

import io
import json
import os
import re
import resource
import shutil
import signal
import subprocess

import pytest

from caserver.cli import main
from caserver.cli.files.secret_files import Folder, SecretFile
from caserver.cli.frame.flags import CommandFailed
from caserver.errors import InvalidConfig
from caserver.server.config.agent_config import AgentConfig
from caserver.server.daemon.own_secret import known_keyring
from caserver.server.keys.raft_keys import StorageKeys
from caserver.server.raft.storage.file_names import MARKER_FILE
from tests.releases.samples import BUILTIN, FIRST_SINGLE
from tests.testkit.cli.installing import AGENT, SECRET, System
from tests.testkit.doubles.key_service import DOWN, HANGS, KeyService
from tests.testkit.judges.leaks import files_in, leaks
from tests.testkit.processes.cluster import agent_command, keygen, wait_for

SERVERS = ("ca1=127.0.0.1", "ca2=127.0.0.2", "ca3=127.0.0.3")
DROP_IN = "etc/systemd/system/caserver.service.d/seal.conf"


def load(file, **sources):
    return AgentConfig.load([str(file)], **{"flags": {}, "environ": {}, **sources}, hostname="ca1")


def secrets_in(file, service):
    return SecretFile(file, service.sealing()).read()


@pytest.fixture
def out(tmp_path, service):
    """The folder of a sealed cluster."""
    assert main(["init", f"-out={tmp_path}/sealed", *service.flags, *SERVERS], {}) == 0
    return tmp_path / "sealed"


@pytest.fixture
def plain(tmp_path, service):
    """The folder of a plain cluster whose settings have the commands already."""
    assert main(["init", f"-out={tmp_path}/plain", *SERVERS], {}) == 0
    for file in tmp_path.glob("plain/*/agent.hcl"):
        file.write_text(file.read_text() + service.block())
    return tmp_path / "plain"


def test_init_and_add_write_only_the_sealed_form(out, service, capsys):
    assert main(["init", "-add", f"-out={out}", "ca4=127.0.0.4"], {}) == 0

    (secret,) = secrets_in(out / "ca4/cluster_secret", service)
    assert secrets_in(out / "ca1/cluster_secret", service) == [secret]
    assert load(out / "ca4/agent.hcl").sealing.open_with == service.sealing().open_with
    assert not leaks(files_in(out) + "".join(capsys.readouterr()).encode(), secret)


def test_a_server_that_is_added_during_the_move_gets_a_sealed_secret(plain, service):
    (plain / "ca3/agent.hcl").write_text((plain / "ca3/agent.hcl").read_text().replace(service.block(), ""))

    assert main(["init", "-add", f"-out={plain}", "ca4=127.0.0.4"], {}) == 0

    assert not leaks(files_in(plain / "ca4"), (plain / "ca1/cluster_secret").read_text().strip())


def test_the_settings_keep_every_character_of_a_command(tmp_path, service):
    words = ("env", 'A=${dir} %{x} \\ "it\'s", é', str(service.program), "open")
    given = f"""-open-with=env 'A=${{dir}} %{{x}} \\ "it'"'"'s", é' {service.program} open"""

    assert main(["init", f"-out={tmp_path}/out", service.flags[0], given, SERVERS[0]], {}) == 0

    assert load(tmp_path / "out/ca1/agent.hcl").sealing.open_with == words


@pytest.mark.parametrize(
    ("flags", "says"),
    [
        (["-seal-with=cat", "-open-with=cat"], "Nothing was written: seal_with printed the secret itself"),
        (["-seal-with=false", "-open-with=cat"], "seal_with (false) failed with exit code 1"),
        (["-seal-with=cat"], "-open-with has no command"),
        (["-seal-with=", "-open-with="], "-seal-with has no command"),
        (["-seal-with=a | b", "-open-with=cat"], '-seal-with: "|" needs a shell'),
        (["-seal-with=./seal", "-open-with=cat"], "depends on the working directory"),
        (["-seal-with=a", "-open-with=b", "-add"], "remove -seal-with"),
    ],
    ids=range(7),
)
def test_init_writes_nothing_with_unusable_commands(tmp_path, capsys, flags, says):
    assert main(["init", f"-out={tmp_path}/out", *flags, *SERVERS], {}) == 1

    assert says in capsys.readouterr().err
    assert not (tmp_path / "out").exists()


def test_keygen_prints_a_line_for_a_change_by_hand(out, service, capsys):
    file = out / "ca1/cluster_secret"
    capsys.readouterr()

    assert main(["keygen", *service.flags], {}) == 0

    file.write_text(file.read_text() + capsys.readouterr().out)
    assert len(known_keyring(load(out / "ca1/agent.hcl")).key_ids) == 2
    assert not leaks(file.read_text(), *secrets_in(file, service))


def test_reading_the_settings_runs_no_command(out, service):
    calls = service.calls

    assert main(["validate", str(out / "ca1/agent.hcl")], {}) == 0

    assert service.calls == calls


@pytest.mark.parametrize(
    "sources",
    [
        {"environ": {"CASERVER_CLUSTER_SECRET_SEAL_OPEN_WITH": "cat"}},
        {"flags": {"hcl": ['cluster_secret_seal { open_with = "cat" }']}},
    ],
)
def test_only_a_file_may_name_a_command(out, sources):
    with pytest.raises(InvalidConfig, match="open_with: only a file may name this command"):
        load(out / "ca1/agent.hcl", **sources)


@pytest.mark.quick(cases=3)
@pytest.mark.parametrize(
    ("name", "edit", "says"),
    [
        ("agent.hcl", lambda text: text.replace("cluster_secret_seal", "telemetry"), "no command that opens it"),
        ("agent.hcl", lambda text: text.replace("open_with", "# open_with"), "open_with: missing"),
        ("agent.hcl", lambda text: text.replace("_with", "_wiht"), "seal_wiht: .*did you mean"),
        ("agent.hcl", lambda text: text.replace("cluster_secret_file", "#"), "there is no secret to seal"),
        ("cluster_secret", lambda text: text[:-3], "the sealed secret is damaged"),
        ("cluster_secret", lambda text: text[:20], "the sealed secret is damaged"),
        ("cluster_secret", lambda text: text + text[:24] + "AAAA", "the same secret is listed twice"),
    ],
    ids=range(7),
)
def test_incomplete_settings_are_refused(out, name, edit, says):
    (out / "ca1" / name).write_text(edit((out / "ca1" / name).read_text()))

    with pytest.raises(InvalidConfig, match=says):
        load(out / "ca1/agent.hcl")


@pytest.mark.slow
def test_a_folder_moves_to_sealed_and_back(plain, service, capsys):
    secret, former = (plain / "ca1/cluster_secret").read_text().strip(), keygen()
    (plain / "former.secrets").write_text(f"{secret}\n{former}\n")
    before = files_in(plain)

    assert main(["secret", "seal", f"-dir={plain}"], {}) == 0
    assert not leaks(files_in(plain), secret, former)
    said = capsys.readouterr().out
    assert ("may survive on the disk" in said, "`caserver rotate`" in said) == (True, True)
    assert main(["secret", "seal", f"-dir={plain}"], {}) == 0
    assert "may survive on the disk" not in capsys.readouterr().out
    assert main(["secret", "unseal", f"-dir={plain}"], {}) == 0

    assert sorted(files_in(plain).split(b"\0")) == sorted(before.split(b"\0"))
    assert (plain / "ca1/cluster_secret").stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(
    "does", [DOWN, f"echo {keygen()}; exit", 'test "$(grep -c open calls)" -lt 3 || exit 1'], ids=range(3)
)
def test_no_file_is_replaced_unless_all_open_again(plain, service, capsys, does):
    before = files_in(plain)
    service.before("open", does)

    assert main(["secret", "seal", f"-dir={plain}"], {}) == 1

    assert "cluster_secret is unchanged: open_with" in capsys.readouterr().err
    assert files_in(plain) == before


@pytest.mark.slow
def test_a_disk_that_takes_only_a_part_leaves_the_former_file(plain):
    def limit():
        signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
        resource.setrlimit(resource.RLIMIT_FSIZE, (60, 60))

    before = files_in(plain)
    command = agent_command("secret", "seal", "-no-reload", f"-config-file={plain}/ca1/agent.hcl")
    environ = {**os.environ, "PYTHONDONTWRITEBYTECODE": "1"}

    done = subprocess.run(command, preexec_fn=limit, env=environ, capture_output=True, text=True, check=False)

    assert (done.returncode, "Cannot change the file of the secret" in done.stderr) == (1, True), done.stderr
    assert files_in(plain) == before


def _systemctl(tmp_path, monkeypatch, shown, reload="exit 0"):
    (tmp_path / "systemctl").write_text(f"#!/bin/sh\nif [ $1 = show ]; then printf '{shown}'; else {reload}; fi\n")
    (tmp_path / "systemctl").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")


@pytest.mark.parametrize(
    ("shown", "says"),
    [
        ("SubState=running", "is as before, because `systemctl reload caserver` failed: it is down"),
        ("SubState=dead", "the unit caserver does not run; start it, or add -no-reload"),
        (r"SubState=start\nStatusText=sealed secret ab cannot be opened: no way", "cannot open its secret: no way"),
    ],
    ids=range(3),
)
def test_a_server_that_cannot_reload_keeps_its_file(plain, tmp_path, monkeypatch, capsys, shown, says):
    _systemctl(tmp_path, monkeypatch, shown, "echo it is down; exit 1")
    before = files_in(plain)

    assert main(["secret", "seal", f"-config-file={plain}/ca1/agent.hcl"], {}) == 1

    assert says in capsys.readouterr().err
    assert files_in(plain) == before


@pytest.mark.parametrize("verb", ["seal", "open"])
def test_a_round_of_a_change_leaves_the_file_if_a_command_fails(out, service, tmp_path, monkeypatch, capsys, verb):
    _systemctl(tmp_path, monkeypatch, "SubState=running")
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(keygen().encode())))
    before, environ = files_in(out), {"CASERVER_CLUSTER_SECRET_FILE": str(out / "ca1/cluster_secret")}
    service.before(verb, DOWN)

    assert main(["secret", "set", "-round=1", f"-config-file={out}/ca1/agent.hcl"], environ) == 1

    assert f"is unchanged: {verb}_with" in capsys.readouterr().err
    assert files_in(out) == before


def test_an_offline_command_says_why_it_has_no_secret(out, service, capsys):
    service.before("open", DOWN)
    (out / "ca1/data").mkdir()

    assert main(["recover", "export", f"-config-file={out}/ca1/agent.hcl", f"-out={out}/export"], {}) == 1

    assert "failed with exit code 2; it said: connection refused" in capsys.readouterr().err


def test_install_copies_the_sealed_file_and_runs_no_command_of_the_folder(out, service, tmp_path):
    system, config = System(tmp_path / "machine"), load(out / "ca1/agent.hcl")
    keys = StorageKeys(known_keyring(config)).for_file(MARKER_FILE)
    calls = service.calls

    system.server(out / "ca1")
    system.write(f"var/lib/caserver/{MARKER_FILE}", keys.encode({"format": 2, "node": "ca1"}).decode())
    system.server(out / "ca1")

    assert (system.root / SECRET).read_text() == (out / "ca1/cluster_secret").read_text()
    assert "MemorySwapMax=0" in (system.root / DROP_IN).read_text()
    assert service.calls == calls


@pytest.mark.parametrize(("folder", "says"), [("sealed", "has the data of server ca2"), ("plain", "does not fit")])
def test_install_refuses_foreign_data_without_opening_the_secret(out, plain, tmp_path, folder, says):
    system = System(tmp_path / "machine")
    keys = StorageKeys(known_keyring(load(tmp_path / folder / "ca1/agent.hcl"))).for_file(MARKER_FILE)
    system.write(f"var/lib/caserver/{MARKER_FILE}", keys.encode({"format": 2, "node": "ca2"}).decode())

    with pytest.raises(CommandFailed, match=says):
        system.server(out / "ca1")


def test_install_from_the_plain_folder_does_not_undo_the_sealing(plain, service, tmp_path):
    system = System(tmp_path / "machine")
    system.server(plain / "ca1")
    file = SecretFile(system.root / SECRET, service.sealing())
    file.write(secrets := (plain / "ca1/cluster_secret").read_text().split())

    system.server(plain / "ca1")

    assert not leaks(files_in(system.root), *secrets)


def test_only_systemd_creds_gets_the_tpm_and_the_drop_in_goes_with_the_commands(out, tmp_path):
    system = System(tmp_path / "machine")
    system.names["group"].add("tss")
    system.server(out / "ca1")
    settings, installed = system.root / AGENT, system.root / "etc/caserver"
    assert "PrivateDevices" not in (system.root / DROP_IN).read_text()

    settings.write_text(settings.read_text().replace('open_with = "', 'open_with = "systemd-creds '))
    system.server(installed)
    assert "PrivateDevices=no" in (system.root / DROP_IN).read_text()

    settings.write_text(settings.read_text().replace("cluster_secret_seal", "telemetry"))
    system.server(installed)
    assert not (system.root / DROP_IN).exists()


def test_json_names_files_and_keys(plain, capsys):
    capsys.readouterr()

    assert main(["secret", "seal", f"-dir={plain}", "-format=json"], {}) == 0

    found = json.loads(capsys.readouterr().out)
    assert (found["Sealed"], found["Reloaded"], len(found["Files"])) == (True, False, 3)
    assert tuple(found["Keys"]) == known_keyring(load(plain / "ca1/agent.hcl")).key_ids


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT])
def test_a_signal_also_ends_a_hanging_command(service, number):
    service.before("seal", HANGS)
    with subprocess.Popen(["env", "--default-signal", *agent_command("keygen", *service.flags)]) as process:
        wait_for("the command", lambda: service.child)

        process.send_signal(number)

    try:
        assert process.returncode == -number
        wait_for("the end of the child", service.child_has_ended, within=5)
    finally:
        if not service.child_has_ended():
            os.kill(service.child, signal.SIGKILL)


def test_install_with_new_settings_replaces_a_secret_of_the_former_key_service(out, service, tmp_path):
    system = System(tmp_path / "machine")
    system.server(out / "ca1")
    assert main(["secret", "unseal", f"-dir={out}"], {}) == 0
    settings = out / "ca1/agent.hcl"
    settings.write_text(re.sub(r"cluster_secret_seal \{[^}]*\}", "", settings.read_text()))
    system.uninstall("server")
    (system.root / AGENT).unlink()

    system.server(out / "ca1")

    assert (system.root / SECRET).read_text() == (out / "ca1/cluster_secret").read_text()


def test_migrate_opens_the_secret_and_changes_nothing_without_it(service, tmp_path, capsys):
    data = shutil.copytree(FIRST_SINGLE.path / "n1", tmp_path / "server/data")
    data.chmod(0o700)
    (data / "cluster_secret").unlink()
    file, settings = SecretFile(data.with_name("secret"), service.sealing()), data.with_name("agent.hcl")
    file.write([FIRST_SINGLE.secret])
    settings.write_text(f'node_name = "n1"\ndata_dir = "{data}"\ncluster_secret_file = "{file.path}"{service.block()}')
    command, before = ["migrate", f"-config-file={settings}", "-without-acls"], files_in(data)

    service.before("open", DOWN)
    assert (main(command, {}), files_in(data)) == (1, before)
    assert "Nothing was migrated: open_with" in capsys.readouterr().err

    service.before("open", "")
    assert main(command, {}) == 0
    assert f"{FIRST_SINGLE.facts['roots']['ActiveRootID']} (active)" in capsys.readouterr().out
    assert not leaks(files_in(data.parent), FIRST_SINGLE.secret)


def test_sealing_again_follows_a_new_key_of_the_service(out, service):
    secrets = secrets_in(out / "ca1/cluster_secret", service)
    (service.directory / "newer").write_text("the second version of the key")
    service.before("seal", "exec openssl enc -aes-256-cbc -pbkdf2 -iter 1 -pass file:newer")
    service.before("open", "grep -q seal calls && cp newer key")
    (service.directory / "calls").write_text("")

    assert main(["secret", "seal", "-no-reload", f"-config-file={out}/ca1/agent.hcl"], {}) == 0

    assert (service.directory / "key").read_text() == "the second version of the key"
    assert secrets_in(out / "ca1/cluster_secret", service) == secrets


def test_the_next_secret_of_a_folder_is_sealed_if_any_server_has_commands(plain, service):
    (plain / "ca1/agent.hcl").write_text((plain / "ca1/agent.hcl").read_text().replace(service.block(), ""))
    secret = keygen()

    Folder.at(plain).next.write([secret])

    assert not leaks(files_in(plain), secret)


def test_an_added_server_gets_the_times_of_the_others(out):
    for file in out.glob("*/agent.hcl"):
        file.write_text(file.read_text().replace("seal_with", 'timeout = "90s"\ncheck_interval = "1h"\nseal_with'))

    assert main(["init", "-add", f"-out={out}", "ca4=127.0.0.4"], {}) == 0

    sealing = load(out / "ca4/agent.hcl").sealing
    assert (sealing.timeout, sealing.check_interval) == (90, 3600)


def test_a_restore_moves_to_the_key_service_in_its_flags(out, service, tmp_path):
    sample, other = BUILTIN[-1], KeyService(tmp_path / "other")
    SecretFile(out / "ca1/cluster_secret", service.sealing()).write([sample.secret])
    sources = [f"-restore={sample.path}/backup.snap", f"-config-dir={out}/ca1"]

    assert main(["init", *sources, *other.flags, f"-out={tmp_path}/new", SERVERS[0]], {}) == 0

    assert secrets_in(tmp_path / "new/ca1/cluster_secret", other) == [sample.secret]
    assert load(tmp_path / "new/ca1/agent.hcl").sealing.open_with == other.sealing().open_with


def test_a_round_of_a_change_does_not_reload_a_server_that_waits_for_its_secret(out, tmp_path, monkeypatch, capsys):
    _systemctl(tmp_path, monkeypatch, r"SubState=start\nStatusText=sealed secret ab cannot be opened: no way", "exit 1")
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(keygen().encode())))
    environ = {"CASERVER_CLUSTER_SECRET_FILE": str(out / "ca1/cluster_secret")}

    assert main(["secret", "set", "-round=1", f"-config-file={out}/ca1/agent.hcl"], environ) == 1

    assert "the server has not started, because it cannot open its secret: no way" in capsys.readouterr().err
