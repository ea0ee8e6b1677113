from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from caserver.cli import main
from caserver.cli.frame.flags import UsageError
from caserver.cli.programs import workload
from caserver.commands import FILES_FIRST
from caserver.common.text.fields import Secret
from caserver.errors import InvalidConfig
from caserver.host.workload.settings import Settings, Workload

COMMAND = workload.COMMANDS[0]


def read(*arguments: str, **environ: str) -> Settings:
    return workload._read(COMMAND.parse(arguments), environ)


def test_flags_describe_one_service(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    found = read(
        "-http-addr=ca1:8500",
        "-http-addr=ca2:8500",
        "-service=web",
        "-out=tls",
        "-exec=true -s 'a b'",
        "-ca-file=ca.pem",
        "-token-file=token",
    )

    assert found.workloads == (Workload("web", directory=tmp_path / "tls", command=("true", "-s", "a b")),)
    assert found.access.servers == ("ca1:8500", "ca2:8500")
    assert found.access.client.ca_file == tmp_path / "ca.pem"
    assert found.access.credentials == tmp_path / "token"  # read later


def test_a_token_that_loses_against_the_file_of_an_admin_shell_causes_a_warning() -> None:
    def warnings(*flags, **environ):
        parsed = replace(COMMAND.parse(["-service=web", "-out=/run/web", *flags]), token_variables=FILES_FIRST)
        return workload._read(parsed, {"CONSUL_HTTP_TOKEN_FILE": "/admin.token", **environ}).warnings

    assert warnings(CASERVER_HTTP_TOKEN="weak") == (
        "CASERVER_HTTP_TOKEN is ignored, because CONSUL_HTTP_TOKEN_FILE is set; unset one of them",
    )
    assert warnings() == warnings("-token-file=/web.token", CASERVER_HTTP_TOKEN="weak") == ()


@pytest.mark.parametrize("variable", ["CASERVER_HTTP_TOKEN_FILE", "CONSUL_HTTP_TOKEN_FILE"])
def test_a_fault_of_the_token_file_names_the_variable_that_is_set(variable, tmp_path, capsys) -> None:
    environ = {variable: "66666666-7777-4888-9999-000000000000", "CONSUL_HTTP_ADDR": f"unix://{tmp_path}/api"}

    assert main(["workload", "-service=web", f"-out={tmp_path}/web", "-once"], environ) == 1
    assert f"{variable}: " in capsys.readouterr().err


def test_the_remedy_for_an_invalid_token_names_the_variable_that_wins(tmp_path, capsys) -> None:
    environ = {"CASERVER_HTTP_TOKEN": "\N{SNOWMAN}", "CONSUL_HTTP_ADDR": f"unix://{tmp_path}/api"}

    assert main(["workload", "-service=web", f"-out={tmp_path}/web", "-once"], environ) == 1
    assert "-token-file or CASERVER_HTTP_TOKEN_FILE" in capsys.readouterr().err


def test_the_environment_names_server_and_token() -> None:
    found = read(
        "-service=web",
        "-out=/run/web",
        CONSUL_HTTP_ADDR="ca3:8500",
        CONSUL_HTTP_TOKEN="t0ken",
        CASERVER_CACERT="/ca.pem",
    )

    assert found.access.servers == ("ca3:8500",)
    assert found.access.client.ca_file == Path("/ca.pem")
    assert found.access.client.token == Secret("t0ken")


def test_files_need_the_name_of_a_service() -> None:
    with pytest.raises(UsageError, match="need -service"):
        read("-out=/run/web")


def test_flags_describe_the_command_for_roots() -> None:
    flags = "-exec-roots=true x", "-exec-roots-spread=3m", "-exec-roots-offset=0s"
    (found,) = read("-service=web", "-out=/run/web", *flags).workloads

    assert (found.roots_command, found.roots_spread, found.roots_offset) == (("true", "x"), 180, 0)


def test_a_flag_says_that_the_program_reads_its_files_by_itself() -> None:
    found = [read("-service=web", "-out=/run/web", *flags).workloads[0] for flags in ([], ["-self-reload"])]

    assert [each.self_reload for each in found] == [False, True]
    with pytest.raises(InvalidConfig, match="self_reload: has no meaning without files"):
        read("-service=web", "-socket=/run/web.sock", "-self-reload")
