"""``caserver install`` with a machine string, on a directory that stands for a machine."""

import pytest

from caserver.cli.frame.flags import CommandFailed, UsageError
from caserver.common.join_string import JoinString, MachineString
from caserver.common.settings.document import read
from caserver.common.text.fields import Secret
from caserver.errors import InvalidConfig
from tests.testkit.cli.installing import WEB, WORKLOAD, System

STORED, COMMAND = "etc/caserver/machine.join", "-jwt-command=cat '/run/a ${b}'"
STRING = MachineString(("127.0.0.1:1",), (), "cloud")


@pytest.fixture
def system(tmp_path):
    return System(tmp_path / "root")


@pytest.fixture
def given(tmp_path):
    (tmp_path / "string").write_text(STRING.reveal())
    return f"-join-file={tmp_path}/string"


def test_the_agent_gets_the_string_and_its_settings_once(system, given):
    system.workload(given, COMMAND, "-ephemeral", *WEB)
    files = system.files()

    system.workload(given, COMMAND, "-ephemeral", *WEB)

    assert read(system.root / WORKLOAD).values == {
        "state_dir": "/var/lib/caserver-workload",
        "join_file": f"/{STORED}",
        "jwt_command": "cat '/run/a ${b}'",
        "ephemeral": True,
        "workload": {"web": {"directory": "/run/caserver/web"}},
    }
    assert (system.text(STORED), system.files(), system.events) == (f"{STRING.reveal()}\n", files, ["start"])


def test_a_dry_run_names_the_string_and_changes_nothing(system, given, capsys):
    files = system.files()

    system.workload(given, COMMAND, "-dry-run", *WEB)

    assert (system.files(), system.events, f"/{STORED}" in capsys.readouterr().out) == (files, [], True)


def test_a_second_service_needs_no_string_although_the_machine_has_not_joined_yet(system, given):
    system.workload(given, COMMAND, *WEB)

    system.workload("-service=db", "-out=/run/caserver/db")

    found = read(system.root / WORKLOAD).values
    assert (sorted(found["workload"]), "jwt_command" in found, system.events[-1]) == (["db", "web"], True, "restart")


def test_a_new_string_replaces_the_former_one_and_restarts_the_agent(system, given, tmp_path):
    system.workload(given, COMMAND, *WEB)
    (tmp_path / "string").write_text(new := MachineString(("127.0.0.1:2",), (), "cloud").reveal())

    system.workload(given, *WEB)

    assert (system.text(STORED), system.events) == (f"{new}\n", ["start", "restart"])


@pytest.mark.parametrize(
    ("flags", "text"),
    [
        ((), "needs -jwt-command or -jwt-file"),
        (("-jwt-file=/var/tmp/jwt",), "a /tmp of its own"),
        ((COMMAND, "-jwt-file=/run/jwt"), "cannot be used together"),
    ],
)
def test_a_machine_string_needs_one_usable_source_of_jwts(system, given, flags, text):
    files = system.files()

    with pytest.raises((UsageError, InvalidConfig), match=text):
        system.workload(given, *flags, *WEB)

    assert system.files() == files


@pytest.mark.parametrize("flag", [COMMAND, "-jwt-file=/run/jwt", "-ephemeral"])
def test_the_flags_of_a_machine_need_a_machine_string(system, flag):
    with pytest.raises(UsageError, match="need a machine string"):
        system.workload(flag, "-dry-run", *WEB)


def test_another_command_than_the_installed_one_is_refused(system, given):
    system.workload(given, COMMAND, *WEB)

    with pytest.raises(CommandFailed, match="has another jwt_command"):
        system.workload(given, "-jwt-command=true", *WEB)


def test_a_join_string_is_refused_on_a_machine_that_joins_with_a_jwt(system, given, tmp_path):
    system.workload(given, COMMAND, *WEB)
    files, secret = system.files(), Secret("0a0a0a0a-0000-4000-8000-000000000000")
    (tmp_path / "string").write_text(JoinString(STRING.servers, (), ("web",), "0a0a0a0a", 2**32, secret).reveal())

    with pytest.raises(CommandFailed, match="first remove join_file"):
        system.workload(given, *WEB)

    assert system.files() == files
    system.write(WORKLOAD, system.text(WORKLOAD).replace("join_file", "# join_file"))
    system.workload(given, "-dry-run", *WEB)


def test_the_agent_gets_the_proxy_although_install_makes_no_connection(system, given, monkeypatch):
    variables = "etc/systemd/system/caserver-workload.service.d/proxy.env"
    monkeypatch.setenv("HTTPS_PROXY", "http://127.0.0.1:2")
    monkeypatch.setenv("NO_PROXY", ".corp")

    for flags in ((given, COMMAND), ()):  # a later run needs no string
        system.workload(*flags, *WEB)

        assert system.text(variables) == 'HTTPS_PROXY="http://127.0.0.1:2"\nNO_PROXY=".corp"\n'
        assert f"EnvironmentFile=-/{variables}" in system.running
        (system.root / variables).unlink()
