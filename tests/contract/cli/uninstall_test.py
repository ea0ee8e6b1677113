"""``caserver uninstall`` on the model of a machine."""

import fcntl
import json
import os
import shutil

import pytest

from caserver.cli import main
from caserver.cli.frame.flags import CommandFailed, UsageError
from caserver.cli.released.printer import KeptNamePrinter
from caserver.cli.wording.printer import printing_with
from tests.testkit.cli import installing
from tests.testkit.cli.installing import AGENT, SECRET, STORED, UNIT, WEB, WORKLOAD, edit, left, reported

server = installing.server

admin, folder, join_flag, system = installing.admin, installing.folder, installing.join_flag, installing.system
HOST = {WORKLOAD, "var/lib/caserver-workload/host.key", "var/lib/caserver-workload/joined.json"}


@pytest.fixture(autouse=True)
def _printer():
    """Install the printer that the dispatcher chooses for `uninstall`."""
    with printing_with(KeptNamePrinter({})):
        yield


def test_the_server_stops_and_all_its_data_stays_for_the_next_install(server, folder, capsys):
    before = server.files()

    server.uninstall()

    assert (server.running, server.is_enabled, server.loaded, left(server)) == (None, False, "", STORED)
    assert server.files().items() <= before.items()
    shown = capsys.readouterr().out
    assert all(each in shown for each in (f"    /{SECRET}\n", "uninstall -erase\n", "cluster remove -id=ca1\n"))
    server.server(folder)
    assert (server.running, server.is_enabled) == (server.text(UNIT), True)


@pytest.mark.parametrize("given", ["etc/caserver", "etc/caserver/conf.d"])
def test_a_server_returns_from_its_edited_settings_without_the_folder(given, server, folder, capsys):
    edit(server.root / AGENT, "connect {", 'log_level = "debug"\nconnect {')
    before = {name: server.text(name) for name in left(server)}
    shutil.rmtree(folder)
    server.uninstall()

    server.server(server.root / given)

    assert (server.running, server.is_enabled) == (server.text(UNIT), True)
    assert "rm -r" not in capsys.readouterr().out
    assert {name: server.text(name) for name in left(server)} == before


@pytest.mark.parametrize(
    ("lost", "message"),
    [
        (SECRET, f"lacks /{SECRET}"),
        (AGENT, "lacks a file in /etc/caserver/conf.d"),
        ("var/lib/caserver/node.json", "has backups of a CA"),
    ],
)
def test_a_server_does_not_return_from_a_part_of_its_files(lost, message, server):
    server.uninstall()
    (server.root / lost).unlink()

    with pytest.raises(CommandFailed, match=message):
        server.server(server.root / "etc/caserver")

    assert (server.running, UNIT in left(server)) == (None, False)


def test_settings_in_other_files_and_places_decide_whether_a_server_may_start(server):
    server.uninstall()
    (server.root / AGENT).rename(server.root / "etc/caserver/conf.d/node1.hcl")
    server.write("etc/caserver/conf.d/own.hcl", 'data_dir = "/srv/ca"\nsnapshot { dir = "/srv/b" }')
    server.write("srv/b/1.snap", "")

    with pytest.raises(CommandFailed, match="/srv/ca is empty, but /srv/b has backups"):
        server.server(server.root / "etc/caserver")

    (server.root / "var/lib/caserver").rename(server.root / "srv/ca")
    server.server(server.root / "etc/caserver")
    assert server.running


def test_a_server_that_joins_may_start_empty_beside_backups(server):
    server.uninstall()
    (server.root / "var/lib/caserver/node.json").unlink()
    server.write("etc/caserver/conf.d/own.hcl", "join_existing = true")

    server.server(server.root / "etc/caserver")

    assert server.running


@pytest.mark.parametrize(
    ("data", "kept"),
    [("var/lib/caserver", set()), ("srv/ca", {"srv/ca/lock", SECRET, AGENT, "etc/caserver/conf.d/own.hcl"})],
)
def test_nothing_is_erased_under_a_server_that_was_started_by_hand(data, kept, server):
    server.write("etc/caserver/conf.d/own.hcl", f'data_dir = "/{data}"')
    server.write(f"{data}/lock", "locked")
    with (server.root / data / "lock").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        before = server.files()

        with pytest.raises(CommandFailed, match="a server still uses"):
            server.uninstall(erase=True)

    assert server.files() == before
    for _ in range(2):
        server.uninstall(erase=True)
        assert left(server) == kept


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to give the machine to another user")
def test_only_the_owner_of_the_machine_changes_it(server):
    before = server.files()
    os.chown(server.root, 1, 1)

    with pytest.raises(CommandFailed, match="uninstall needs root"):
        server.uninstall(erase=True)

    assert (server.files(), server.is_enabled) == (before, True)


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("var/lib/caserver.wrong/raft.log", "moved aside"),
        ("etc/caserver/conf.d/own.hcl", 'data_dir = "/srv/ca" {'),
        ("etc/caserver/conf.d/own.json", '{"snapshot": [{"dir": "/srv"}]}'),
    ],
)
def test_the_secret_stays_while_sealed_data_may_stay(name, text, server):
    server.write("srv/1.snap", "")
    server.write(name, text)

    server.uninstall(erase=True)

    assert left(server) == {name, "srv/1.snap", SECRET, AGENT}


def test_backups_in_the_usual_place_count_after_the_setting_has_changed(server, folder):
    server.uninstall()
    server.write("etc/caserver/conf.d/own.hcl", 'data_dir = "/srv/ca"\nsnapshot { dir = "/srv/b" }')

    with pytest.raises(CommandFailed, match="/srv/ca is empty, but /var/lib/caserver-backups has"):
        server.server(folder)


def test_erase_leaves_a_disk_of_the_data_alone(server, capsys):
    server.write("proc/self/mounts", "/dev/vdb /var/lib/caserver ext4 rw 0 0\n")

    server.uninstall(erase=True)

    assert left(server) == {"var/lib/caserver/node.json", SECRET, AGENT}
    assert f"/{SECRET} (for data" in capsys.readouterr().out


@pytest.mark.parametrize(
    "setting",
    [
        "data_dir = {}",
        "key_file = {}",
        "tls {{ defaults {{ key_file = {} }} }}",
        "cluster_secret_file = {}",
        "connect {{ file_dir = {} }}",
    ],
)
def test_each_place_of_secrets_elsewhere_is_named(setting, server, capsys):
    server.write("etc/caserver/conf.d/own.hcl", setting.format('"/srv/own"'))
    server.write("srv/own", "")

    server.uninstall(erase=True)

    assert "    /srv/own (your own)\n" in capsys.readouterr().out


@pytest.mark.parametrize("before", [[], [False]], ids=["at once", "after a removal"])
def test_erase_leaves_nothing(before, server, capsys):
    for erase in (*before, True):
        server.uninstall(erase=erase)

    assert [each for each in server.files() if "caserver" in each.name] == []
    server.uninstall(erase=True)
    assert capsys.readouterr().out.endswith("no server and no workload from `caserver install`.\n")


@pytest.mark.parametrize("erase", [False, True])
def test_a_dry_run_names_the_steps_of_the_real_run_and_takes_none(erase, server, capsys):
    (server.root / "run/caserver").mkdir()
    before = server.files()
    server.uninstall(dry_run=True, erase=erase)
    shown = capsys.readouterr().out.lower().partition("nothing was changed")[0]
    planned = [each.removeprefix("would ") for each in shown.splitlines()]

    assert (server.files(), server.is_enabled, server.running is not None) == (before, True, True)
    assert ("delete /var/lib/caserver" in planned, "ends the ca" in shown, "cluster remove" in shown) == (
        erase,
        erase,
        True,
    )
    server.uninstall(erase=erase)
    assert capsys.readouterr().out.lower().splitlines()[: len(planned)] == planned


def test_json_says_what_goes_and_what_stays(server, capsys):
    plan, done, again = (reported(server, capsys, server.uninstall, dry_run=each) for each in (True, False, False))

    assert (plan, done["Changed"]) == ({**done, "DryRun": True}, True)
    assert (done["Removed"], again["Removed"], again["Changed"]) == (
        [f"/{UNIT}", "/etc/logrotate.d/caserver"],
        [],
        False,
    )
    assert {"Path": f"/{SECRET}", "Reason": ""} in done["Kept"]
    assert done["Units"] == [{"Name": "caserver", "Enabled": False, "Active": False, "NeedsRestart": False}]
    assert done["Next"] == [{"On": "admin shell", "Command": "caserver cluster remove -id=ca1"}]

    server.write("var/log/caserver/notes", "mine")
    erased, again = (reported(server, capsys, server.uninstall, erase=True) for _ in range(2))

    assert {f"/{SECRET}", "/etc/caserver", "/var/log/caserver/audit.log"} < set(erased["Removed"])
    assert erased["Kept"] == again["Kept"] == [{"Path": "/var/log/caserver/notes", "Reason": "your own"}]
    assert (erased["Changed"], again["Changed"], again["Removed"], again["Next"]) == (True, False, [], [])


def test_json_counts_an_emptied_directory_as_a_change(server, capsys):
    server.write("var/log/caserver/notes", "mine")
    server.uninstall(erase=True)
    (server.root / "etc/caserver").mkdir()

    found = reported(server, capsys, server.uninstall, erase=True)

    assert (found["Changed"], found["Removed"]) == (True, ["/etc/caserver"])


def test_json_says_that_nothing_is_installed(system, capsys):
    found = reported(system, capsys, system.uninstall)

    assert (found["Changed"], found["Units"]) == (False, [])


def test_a_server_that_does_not_stop_keeps_all_its_files(server):
    before, server.failing = server.files(), "stop"

    with pytest.raises(CommandFailed, match="run uninstall again"):
        server.uninstall(erase=True)

    assert server.files() == before
    server.failing = None
    server.uninstall(erase=True)
    assert (server.running, left(server)) == (None, set())


def test_a_server_that_waits_for_its_next_attempt_is_stopped(server):
    server.running, server.state = None, "activating"

    server.uninstall()

    assert server.state is None


def test_an_edited_unit_is_disabled_but_only_erase_deletes_it(server, capsys):
    edit(server.root / UNIT, "RestartSec=2", "RestartSec=5")

    server.uninstall()

    assert (server.is_enabled, left(server)) == (False, {*STORED, UNIT})
    assert f"/{UNIT} (edited)" in capsys.readouterr().out
    server.uninstall(erase=True)
    assert left(server) == set()


def test_erase_only_names_the_places_that_the_operator_has_chosen(server, capsys):
    edit(server.root / AGENT, '"/var/log/caserver/audit.log"', '"/var/log/caserver/../audit.log"')
    server.write("etc/caserver/conf.d/more.json", '{"snapshot": {"dir": "/srv/backups"}}')
    server.write("proc/self/mounts", "/dev/vdb /var/lib/caserver/my\\040disk ext4 rw 0 0\n")
    shutil.move(server.root / "var/lib/caserver-backups", server.root / "nfs")
    (server.root / "var/lib/caserver-backups").symlink_to("../../nfs")
    own = {
        "var/log/audit.log",
        "srv/backups/2.snap",
        "etc/caserver/https.key",
        "var/lib/caserver/my disk/a",
        "var/lib/caserver.wrong/raft.log",
    }
    for name in own:
        server.write(name, "mine")

    server.uninstall(erase=True)

    settings = {AGENT, "etc/caserver/conf.d/more.json"}
    assert left(server) == {*own, *settings, "nfs/1.snap", "var/lib/caserver/node.json", SECRET}
    assert capsys.readouterr().out.partition("These stay:\n")[2].splitlines() == [
        "    /var/lib/caserver (a file system is mounted at /var/lib/caserver/my disk)",
        "    /var/lib/caserver-backups (a link to ../../nfs)",
        "    /srv/backups (your own)",
        "    /var/log/caserver/../audit.log (your own)",
        "    /etc/caserver/https.key (your own)",
        "    /var/lib/caserver.wrong (your own)",
        "    /etc/caserver/cluster_secret (for data or backups in the directories that stay)",
        "    /etc/caserver/conf.d (for data or backups in the directories that stay)",
    ]


def test_erase_follows_no_link_that_a_service_has_put_into_its_directory(server):
    server.write("home/letters/1", "mine")
    (server.root / "var/lib/caserver/link").symlink_to(server.root / "home/letters")

    server.uninstall(erase=True)

    assert left(server) == {"home/letters/1"}


@pytest.mark.slow
def test_a_host_returns_without_a_join_until_its_key_is_erased(system, join_flag, capsys):
    system.workload(join_flag(), *WEB)
    host = json.loads(system.text("var/lib/caserver-workload/joined.json"))["hosts"][-1]

    system.uninstall()

    assert (system.running, left(system)) == (None, {*HOST, "run/caserver/web/cert.pem"})
    assert f"caserver hosts delete -id={host}\n" in capsys.readouterr().out
    system.workload(*WEB)
    system.workload("-service=db", "-out=/srv/db")
    system.write("etc/caserver/servers-ca.pem", "of -ca-file")
    system.uninstall(erase=True)
    assert left(system) == {"srv/db/cert.pem"}
    assert "/srv/db (your own)" in capsys.readouterr().out


@pytest.mark.parametrize("name", ["server", "workload"])
def test_on_a_machine_with_both_parts_only_the_named_one_goes(name, server, join_flag):
    server.write("run/caserver/server/http.sock", "socket")
    of_server = left(server)
    server.workload(join_flag(), *WEB)
    both = left(server)

    with pytest.raises(UsageError, match="give server, workload or both"):
        server.uninstall(erase=True)
    assert left(server) == both

    server.uninstall(name, erase=True)
    socket = {"run/caserver/server/http.sock"}  # systemd removes it
    assert left(server) == (of_server if name == "workload" else (both - of_server) | socket)


def test_an_unknown_part_is_refused(capsys):
    assert main(["uninstall", "-dry-run", "agent"], {}) == 1
    assert 'there is no part "agent"' in capsys.readouterr().err
