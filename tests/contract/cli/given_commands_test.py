"""Each flag that takes a command, with two habits from a shell: a variable in front, and a relative path."""

import asyncio
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from caserver.cli import main
from caserver.cli.frame.flags import Kind
from caserver.cli.frame.verbs import VERBS
from caserver.common.command_output import NoOutput, run
from caserver.common.environment import SystemClock
from caserver.common.join_string import MachineString
from caserver.common.programs import read_command
from caserver.common.text.values import Misread
from caserver.host.workload.commands import Commands, execute
from tests.testkit.cli.installing import WEB, System

AGENT = "workload -once -http-addr=127.0.0.1:1 -service=web -out=web -state-dir=state"
TAKERS = {
    "seal-with": "keygen -open-with=cat",
    "open-with": "keygen -seal-with=rev",
    "old-open-with": "secret seal -dir=cluster",
    "exec": AGENT,
    "exec-roots": AGENT,
    "jwt-command": AGENT,
}
IN_ROOT = "runs in the directory /"


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert main(["init", "-out=cluster", "ca1=127.0.0.1"], {}) == 0
    Path("age.key").write_text("#!/bin/sh\n")
    Path("age.key").chmod(0o755)
    Path("string").write_text(MachineString(("127.0.0.1:1",), (), "cloud").reveal())


def test_every_flag_for_a_command_is_tried():
    flags = [flag for command in VERBS.values() for _, group in command.flags for flag in group]

    assert {flag.name for flag in flags if flag.kind is Kind.COMMAND} == set(TAKERS)


@pytest.mark.parametrize("flag", TAKERS)
def test_a_variable_needs_env_and_its_value_is_not_printed(flag, capsys):
    for value in ("hunter2", "http://me:hunter2@bao", "'a hunter2'", "a$hunter2"):
        assert main([*TAKERS[flag].split(), f"-{flag}=TOKEN={value} cat"], {}) == 1

        said = capsys.readouterr().err
        assert "write env in front" in said
        assert "hunter2" not in said


@pytest.mark.parametrize("words", [["TOKEN=hunter2", "cat", "|"], ["env TOKEN=hunter2 cat"]])
def test_a_list_does_not_show_the_value_either(words):
    warnings = []
    with pytest.raises(Misread) as refusal:
        read_command(words, warnings.append)

    assert "hunter2" not in f"{refusal.value} {warnings}"


def test_settings_with_which_a_server_starts_get_only_a_warning(capsys):
    with Path("cluster/ca1/agent.hcl").open("a") as settings:
        settings.write('cluster_secret_seal { seal_with = "TOKEN=hunter2 rev", open_with = "rev" }')

    for command, code in (("validate cluster/ca1/agent.hcl", 0), ("secret seal -dir=cluster", 1)):
        assert main(command.split(), {}) == code

        said = "".join(capsys.readouterr())
        assert "write env in front" in said
        assert "hunter2" not in said


@pytest.mark.parametrize("command", [("env", "TOKEN=a hunter2", "true"), ("sh", "-c", "cd;TOKEN='a hunter2' false")])
def test_the_log_of_the_agent_lacks_the_value(command):
    commands = Commands(clock=SystemClock(), execute=execute)

    with capture_logs() as events:
        asyncio.run(commands.run_one(command))

    assert "TOKEN=<redacted>" in str(events)
    assert "hunter2" not in str(events)


def test_a_dry_run_of_install_lacks_the_value(tmp_path, capsys):
    System(tmp_path / "root").workload("-dry-run", "-join-file=string", "-jwt-command=env TOKEN=hunter2 cat", *WEB)

    said = capsys.readouterr().out
    assert "TOKEN=<redacted>" in said
    assert "hunter2" not in said


@pytest.mark.parametrize(
    ("command", "is_relative"),
    [
        (["cat", "age.key"], True),
        (["./age.key"], True),
        (["false", "--key=age.key"], True),
        (["false", "fileb://age.key"], True),
        (["sh", "-c", "cat <'age.key'"], True),
        (["false", "cluster", "/bin/sh", "transit/decrypt/key", "."], False),
    ],
)
def test_a_failed_command_with_a_relative_path_learns_its_directory(command, is_relative):
    with pytest.raises(NoOutput) as failure:
        run(command, b"", timeout=30)

    assert (IN_ROOT in str(failure.value)) == is_relative
    assert "loader" not in str(failure.value)


def test_install_warns_of_paths_that_the_unit_will_not_find(tmp_path, capsys):
    flags = ("-jwt-command=cat age.key", "-exec=./age.key", "-exec-roots=sh age.key")

    System(tmp_path / "root").workload("-join-file=string", *flags, *WEB)

    assert capsys.readouterr().err.count(IN_ROOT) == len(flags)
