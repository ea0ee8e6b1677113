"""``caserver install`` on a directory that stands for a machine, with a model of its users and its systemd."""

import io
import json
import re
import shutil
import stat
from pathlib import Path

import pytest
from msgspec.structs import replace

from caserver.cli import main
from caserver.cli.frame.flags import CommandFailed, UsageError
from caserver.client import ClientError
from caserver.client.join_file import read_join
from caserver.common.settings.document import read
from caserver.errors import InvalidConfig
from caserver.server.config.agent_config import AgentConfig
from tests.testkit.cli import installing
from tests.testkit.cli.installing import AGENT, SECRET, UNIT, WEB, WORKLOAD, System, edit, marker, reported

system = installing.system
folder = installing.folder
admin = installing.admin
join_flag = installing.join_flag


def test_a_server_is_installed_once(system, folder, capsys):
    system.program = "/opt/my ca%/caserver"
    edit(folder / "agent.hcl", "connect {", 'log_level = "debug" # not "${dir}/log"\nconnect {')

    system.server(folder)

    flags = {"cluster_secret_file": str(system.root / SECRET)}
    config = AgentConfig.load([str(system.root / AGENT)], flags=flags, environ={}, hostname="other")
    assert (config.log_level, config.audit.file) == ("debug", "/var/log/caserver/audit.log")
    assert (config.data_dir, config.snapshot.dir) == (Path("/var/lib/caserver"), Path("/var/lib/caserver-backups"))
    assert read(system.root / AGENT).values["cluster_secret_file"] == f"/{SECRET}"
    assert system.text(SECRET) == (folder / "cluster_secret").read_text()
    found = [(system.root / each).stat() for each in (AGENT, SECRET, "var/lib/caserver")]
    assert [stat.S_IMODE(each.st_mode) for each in found] == [0o640, 0o600, 0o700]
    assert [system.owners.get(each.st_ino) for each in found] == ["root:caserver", None, "caserver:caserver"]
    assert 'ExecStart="/opt/my ca%%/caserver" agent' in system.running
    assert system.is_enabled
    assert "rotate" in system.text("etc/logrotate.d/caserver")

    system.write("etc/caserver/conf.d/mine.hcl", "log_json = true")
    system.write("var/lib/caserver/node.json", marker("ca1", system.text(SECRET)))
    before = system.files()
    system.server(folder)

    assert (system.files(), system.events) == (before, ["start"])
    assert "no file changed" in capsys.readouterr().out


def test_json_says_what_the_installation_of_a_server_changes(system, folder, capsys):
    plan = reported(system, capsys, system.server, folder, dry_run=True)
    done = reported(system, capsys, system.server, folder, wait=lambda _: True)
    again = reported(system, capsys, system.server, folder)

    assert [(each["Changed"], each["DryRun"]) for each in (plan, done, again)] == [
        (True, True),
        (True, False),
        (False, False),
    ]
    assert (plan["Written"], plan["Commands"]) == (done["Written"], done["Commands"])
    assert {f"/{each}" for each in (AGENT, SECRET, UNIT)} < set(done["Written"])
    assert (again["Written"], again["Commands"], done["Commands"][-1]) == ([], [], "systemctl start caserver")
    assert done["Server"] == {"Name": "ca1", "Address": "192.0.2.1", "URL": "https://192.0.2.1:8501"}
    assert done["Units"] == [{"Name": "caserver", "Enabled": True, "Active": True, "NeedsRestart": False}]
    assert (done["ClusterReady"], done["Next"]) == (True, [{"On": "admin shell", "Command": "caserver doctor"}])
    assert system.text(SECRET).strip() not in json.dumps([plan, done])

    system.program = "/opt/new/caserver"
    system.write("etc/logrotate.d/caserver", "mine")
    upgraded = reported(system, capsys, system.server, system.root / "etc/caserver")

    assert (upgraded["Written"], upgraded["Server"]) == ([f"/{UNIT}"], done["Server"])
    assert upgraded["Kept"] == [{"Path": "/etc/logrotate.d/caserver", "Reason": "edited"}]
    assert upgraded["Units"][0]["NeedsRestart"]
    assert upgraded["Next"] == [{"On": "this machine", "Command": "systemctl restart caserver"}]


@pytest.mark.skipif(Path("/etc/caserver").exists(), reason="the plan would depend on the installed server")
def test_the_commands_print_only_json(folder, capsys):
    for words, is_changed in ((["install", str(folder)], True), (["uninstall"], False)):
        capsys.readouterr()

        assert main([words[0], "-dry-run", "-format=json", *words[1:]], {}) == 0
        assert json.loads(capsys.readouterr().out)["Changed"] == is_changed


def test_json_says_how_to_start_a_server_later(system, folder, capsys):
    done = reported(system, capsys, system.server, folder, start=False)

    assert (done["Units"][0]["Active"], done["ClusterReady"]) == (False, None)
    assert done["Next"] == [{"On": "this machine", "Command": "systemctl enable --now caserver"}]


def test_a_dry_run_shows_all_but_secrets(system, folder, capsys):
    edit(folder / "agent.hcl", "connect {", 'acl { tokens { replication = "mellon" } }\nconnect {')
    before = system.files()

    system.server(folder, dry_run=True)

    shown = capsys.readouterr().out
    assert (system.files(), system.names["group"], system.events) == (before, set(), [])
    assert all(
        each in shown for each in ("useradd", SECRET, "/data -> /var/lib/caserver", "ExecStart=", "systemctl start")
    )
    for secret in ((folder / "cluster_secret").read_text(), (folder.parent / "management.token").read_text(), "mellon"):
        assert secret.strip() not in shown


@pytest.mark.parametrize("word", ["useradd", "setpriv", "root:caserver", "daemon-reload", "enable", "start"])
def test_a_failed_run_can_be_repeated(word, system, folder):
    system.failing = word
    with pytest.raises(CommandFailed, match="it broke\n +address in use" if word == "start" else "it broke"):
        system.server(folder)

    system.failing = None
    system.server(folder)

    assert (system.running, system.is_enabled) == (system.text(UNIT), True)
    assert system.owners[(system.root / AGENT).stat().st_ino] == "root:caserver"


OTHER = "A" * 43 + "="
REFUSED = {
    "holds another secret": lambda system, _: system.write(SECRET, OTHER),
    "differs from the file": lambda system, _: system.write(AGENT, 'node_name = "ca2"'),
    "another configuration: node1.hcl": lambda system, _: system.write("etc/caserver/conf.d/node1.hcl", ""),
    "does not fit": lambda system, _: system.write("var/lib/caserver/node.json", marker("ca1", OTHER)),
    "data of server ca2": lambda system, folder: system.write(
        "var/lib/caserver/node.json", marker("ca2", (folder / "cluster_secret").read_text())
    ),
    "has backups of a CA": lambda system, _: system.write("var/lib/caserver-backups/1.snap", ""),
    "has run in place": lambda system, folder: system.write(folder / "data/node.json", "{}"),
    "does not copy: vault.pem": lambda _, folder: (folder / "vault.pem").touch(),
    "does not keep": lambda _, folder: edit(folder / "agent.hcl", "/backups", "/other"),
    "has no agent.hcl": lambda _, folder: (folder / "agent.hcl").unlink(),
    "cluster_secret_file: .* cannot be read": lambda _, folder: (folder / "cluster_secret").unlink(),
    "systemd does not run": lambda system, _: (system.root / "run/systemd/system").rmdir(),
    "needs systemd 247 or later.* has 245": lambda system, _: setattr(system, "version", 245),
    "hides /home": lambda system, _: setattr(system, "program", "/home/me/.venv/bin/caserver"),
}


@pytest.mark.parametrize("message", REFUSED)
def test_a_refusal_changes_nothing(message, system, folder):
    REFUSED[message](system, folder)
    before = system.files()

    with pytest.raises((CommandFailed, InvalidConfig), match=message):
        system.server(folder)

    assert (system.files(), system.names["group"]) == (before, set())


def test_a_recovery_installs_first_and_starts_later(system, folder):
    system.write("var/lib/caserver-backups/1.snap", "")

    system.server(folder, start=False)
    assert (system.is_enabled, system.events, system.loaded) == (False, [], system.text(UNIT))

    system.write("etc/default/caserver", "ARGS=-restore=/etc/caserver/backup.snap")
    system.server(folder)
    assert (system.is_enabled, system.events) == (True, ["start"])


def test_a_folder_with_a_backup_starts_beside_older_backups_and_only_once(system, folder, capsys):
    system.write("var/lib/caserver-backups/1.snap", "")
    (folder / "data").mkdir()
    (folder / "data/restore.snap").write_bytes(b"\x1f\x8b")
    copy = system.root / "var/lib/caserver/restore.snap"

    system.server(folder)
    assert (copy.read_bytes(), system.events) == (b"\x1f\x8b", ["start"])
    assert system.owners[copy.stat().st_ino] == "caserver:caserver"

    copy.unlink()
    system.write("var/lib/caserver/node.json", marker("ca1", system.text(SECRET)))
    system.server(folder)
    assert not copy.exists()
    assert "because /var/lib/caserver has data" in capsys.readouterr().err


def test_a_folder_whose_backup_was_deleted_is_installed(system, folder):
    (folder / "data").mkdir()

    system.server(folder)

    assert system.events == ["start"]


def test_data_that_the_settings_do_not_name_is_not_left_behind(system, folder):
    edit(folder / "agent.hcl", "${dir}/data", "/var/lib/caserver")
    system.write(folder / "data/node.json", "{}")

    with pytest.raises(CommandFailed, match="does not copy: data"):
        system.server(folder)


def test_a_port_that_the_unit_cannot_open_is_named_before_the_first_step(system, folder, capsys):
    edit(folder / "agent.hcl", "https = 8501", "https = 443")

    system.server(folder, dry_run=True)

    assert "cannot open port 443" in capsys.readouterr().err


@pytest.mark.slow
def test_a_join_string_for_one_service_does_not_cut_off_another(system, join_flag):
    system.workload(join_flag(), *WEB)
    system.workload("-service=db", "-out=/run/caserver/db")
    before = system.files()

    with pytest.raises(ClientError, match="does not allow db") as caught:
        system.workload(join_flag(), *WEB)

    assert caught.value.remedy.index("made for another host") < caught.value.remedy.index("-service=web -service=db")
    assert system.files() == before


def test_the_unit_is_refreshed_unless_it_was_edited(system, folder, capsys):
    system.server(folder)
    system.program = "/opt/new/caserver"
    system.server(folder)

    assert ("/opt/new/" in system.loaded, system.events) == (True, ["start"])
    assert "systemctl restart caserver" in capsys.readouterr().out

    edit(system.root / UNIT, "RestartSec=2", "RestartSec=9")
    system.program = "/opt/newer/caserver"
    system.server(folder)

    assert "RestartSec=9" in system.text(UNIT)
    assert f"kept /{UNIT}" in capsys.readouterr().err


@pytest.mark.parametrize("words", [[], ["a", "b"], ["ca1", "-service=web"], ["-out=/run/caserver/web"]])
def test_the_two_forms_do_not_mix(words, capsys):
    assert main(["install", "-dry-run", *words], {}) == 1
    assert "give either the folder" in capsys.readouterr().err


# The workload agent


def test_a_host_joins_once_and_again_with_a_new_string(system, join_flag):
    command = r"""sh -c 'echo "${HOME} $${x} %{y} \n ä"'"""
    words = (*WEB, f"-exec={command}", "-exec-roots=true", "-exec-roots-spread=3m", "-exec-spread=1m")
    commands = {"exec": command, "exec_spread": "1m", "exec_roots": "true", "exec_roots_spread": "3m"}
    flag, before = join_flag(), system.files()
    system.workload("-dry-run", flag, *words)
    assert system.files() == before

    system.workload(flag, *words)

    assert read(system.root / WORKLOAD).values == {
        "state_dir": "/var/lib/caserver-workload",
        "workload": {"web": {"directory": "/run/caserver/web", **commands}},
    }
    assert "ExecStart=/opt/ca/bin/caserver workload" in system.running
    before = system.files()
    system.workload(flag, *words)
    assert (system.files(), system.events) == (before, ["start"])

    system.workload(join_flag(), *words)
    assert system.events == ["start", "restart"]


@pytest.mark.parametrize(
    ("choice", "added"), [(0, {"exec": "systemctl try-reload-or-restart nginx"}), (1, {"self_reload": True})]
)
@pytest.mark.usefixtures("programs_of_examples")
def test_the_advice_for_files_without_a_reload_ends_the_warning(choice, added, system, join_flag, capsys):
    system.workload(join_flag(), *WEB)
    advice = re.findall("caserver install (.*)", capsys.readouterr().err.partition("Warning")[2])[choice]

    for words in (advice.replace("UNIT", "nginx").split(),) * 2 + (WEB,):
        system.workload(*words)
        assert "Warning" not in capsys.readouterr().err

    assert read(system.root / WORKLOAD).values["workload"] == {"web": {"directory": "/run/caserver/web", **added}}
    assert system.events == ["start", "restart"]


@pytest.mark.parametrize(
    ("words", "warns"),
    [
        (WEB, True),
        ((*WEB, "-self-reload=false"), True),
        ((*WEB, "-self-reload"), False),
        ((*WEB, "-exec=true"), False),
        ((*WEB, "-exec-roots=true"), False),
        ((*WEB, "-check=127.0.0.1:8443"), False),
        (("-service=web", "-socket=/run/caserver/web.sock"), False),
    ],
)
def test_a_dry_run_warns_only_of_files_that_nothing_loads(words, warns, system, capsys):
    system.workload("-dry-run", *words)

    assert ("-self-reload" in capsys.readouterr().err) == warns


def test_json_says_whether_a_host_joins(system, join_flag, capsys):
    first, second = join_flag(), join_flag()
    runs = [(first, "-dry-run"), (first,), (first, "-dry-run"), (first,), (), (second, "-dry-run"), (second,)]

    found = [reported(system, capsys, system.workload, *words, *WEB) for words in runs]

    assert [each["Changed"] for each in found] == [True, True, False, False, False, True, True]
    assert [each["Joined"] for each in found] == [each["Changed"] for each in found]
    one, two = (read_join(Path(each.partition("=")[2])) for each in (first, second))
    assert [each["HostID"] for each in found] == [None, *[one.host] * 5, two.host]
    assert (found[1]["Service"], found[1]["Directory"], found[1]["Socket"]) == ("web", "/run/caserver/web", None)
    assert one.reveal() not in json.dumps(found)
    removal = {"On": "admin shell", "Command": f"caserver hosts delete -id={two.host}"}
    assert reported(system, capsys, system.uninstall)["Next"] == [removal]


def test_the_ca_of_own_certificates_is_copied_for_the_join_and_the_unit(system, admin, join_flag, tmp_path):
    flag, ca_file = join_flag(), shutil.copy(admin["CONSUL_CACERT"], tmp_path)
    file = Path(flag.partition("=")[2])
    file.write_text(replace(read_join(file), fingerprints=()).reveal())  # as such servers write it
    with pytest.raises(ClientError, match="x509"):
        system.workload(flag, *WEB)

    for _ in range(2):
        system.workload(flag, f"-ca-file={ca_file}", *WEB)

    copied = read(system.root / WORKLOAD).values["ca_file"]
    assert (system.text(copied[1:]), system.events) == (Path(ca_file).read_text(), ["start"])


def test_further_services_are_added_and_none_is_replaced(system, join_flag):
    system.workload(join_flag(), *WEB)
    edit(system.root / WORKLOAD, "state_dir", "log_json = true\nstate_dir")
    words = ("-service=db", "-out=/srv/my db", "-socket=/srv/sockets/db.sock")
    system.failing = "restart"
    with pytest.raises(CommandFailed):
        system.workload(*words)

    system.failing = None
    system.workload(*words)

    values = read(system.root / WORKLOAD).values
    assert (values["log_json"], list(values["workload"])) == (True, ["web", "db"])
    assert sorted(re.findall("(?m)^ReadWritePaths=(.*)", system.running)) == ['"-/srv/my db"', "-/srv/sockets"]
    with pytest.raises(CommandFailed, match='"web" with another directory'):
        system.workload("-service=web", "-out=/run/caserver/other")
    with pytest.raises(CommandFailed, match="no certificate yet"):
        system.workload("-service=denied", "-out=/run/caserver/denied")


@pytest.mark.quick(cases=2)
@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["-service=a/b", "-out=/run/caserver/web"], "SPIFFE ID"),
        (["-service=web"], "nobody gets this identity"),
        (["-service=web", "-out=/tmp/web"], "cannot use /tmp/web"),
        (["-service=web", "-out=/srv/a\nUser=x"], "control character"),
        ([*WEB, "-exec=true && true"], "needs a shell"),
        ([*WEB, "-join-file="], "has not joined"),
        ([*WEB, "-user=no-such-user"], "not a user of this machine"),
        ([*WEB, "-reload=nginx", "-exec=true"], "either -reload or -exec"),
        ([*WEB, "-reload=nginx -s reload"], "not the name of a unit"),
        ([*WEB, "-reload=--all"], "not the name of a unit"),
        ([*WEB, "-reload=n*"], "not the name of a unit"),
        ([*WEB, "-reload=ngnix"], 'no unit "ngnix"'),
    ],
)
@pytest.mark.usefixtures("programs_of_examples")
def test_bad_flags_do_not_use_up_the_join_string(words, message, system, join_flag):
    flag, before = join_flag(), system.files()

    with pytest.raises((CommandFailed, InvalidConfig, UsageError), match=message):
        system.workload(flag, *words)

    assert system.files() == before
    system.workload(flag, *WEB)


@pytest.mark.usefixtures("programs_of_examples")
def test_a_host_joins_with_the_piped_output_of_invite(system, admin, monkeypatch, capsys):
    def install(piped):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(piped.encode())))
        system.workload("-join-file=-", *WEB, "-user=root", "-reload=nginx")

    with pytest.raises(CommandFailed, match="standard input has no join string"):
        install("")  # invite has failed
    assert main(["invite", "-service=web"], admin) == 0
    string = capsys.readouterr().out
    with pytest.raises(CommandFailed, match="was cut or changed") as cut:
        install(string[:-4])
    assert string.split("/")[-2] not in str(cut.value)  # the secret

    install(string)

    assert "Joined.\n" in capsys.readouterr().out
    assert read(system.root / WORKLOAD).values["workload"]["web"] == {
        "directory": "/run/caserver/web",
        "user": "root",
        "exec": "systemctl try-reload-or-restart nginx",
    }


def test_a_used_join_string_leaves_nothing(system, join_flag, tmp_path):
    flag, before = join_flag(), system.files()
    System(tmp_path / "first").workload(flag, *WEB)

    with pytest.raises(ClientError):
        system.workload(flag, *WEB)

    assert system.files() == before


def test_install_advises_to_delete_a_copied_folder_but_not_the_original(system, folder, tmp_path, capsys):
    system.server(folder)
    assert "rm -r" not in capsys.readouterr().out

    system.server(folder.rename(tmp_path / "ca1"))
    assert f"rm -r {tmp_path}/ca1" in capsys.readouterr().out


def test_a_further_server_is_installed_to_join_even_beside_old_backups(system, folder, capsys):
    assert main(["init", "-add", f"-out={folder.parent}", "ca2=192.0.2.2"], {}) == 0
    capsys.readouterr()
    system.write("var/lib/caserver-backups/old.snap", "")

    system.server(folder.parent / "ca2")

    assert read(system.root / AGENT).values["join_existing"] is True
    assert "cluster add ca2 -address=192.0.2.2:8300" in capsys.readouterr().out
