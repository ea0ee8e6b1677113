from __future__ import annotations

import socket
from pathlib import Path
from typing import Any

import pytest

from caserver.client import ClientSettings
from caserver.common.net.unix_socket import UnixSocket
from caserver.common.text.fields import Secret
from caserver.errors import InvalidConfig
from caserver.host.workload.access import Access, HostKey, PlatformLogin
from caserver.host.workload.settings import Settings, Workload, read_settings

ROOT = Path(__file__).resolve().parents[4]
CLIENT = ClientSettings(address="ca0:8500", token=Secret("of the environment"), ca_file=Path("/etc/system-ca.pem"))


def settings(tmp_path: Path, text: str, **options: Any) -> Settings:
    file = tmp_path / "workload.hcl"
    file.write_text(text)
    return read_settings([str(file)], client=CLIENT, **options)


def faults(tmp_path: Path, text: str) -> list[str]:
    with pytest.raises(InvalidConfig) as caught:
        settings(tmp_path, text)
    return [line.replace(f"{tmp_path}/", "") for line in caught.value.detail.splitlines()]


def test_a_file_describes_every_service(tmp_path: Path) -> None:
    found = settings(
        tmp_path,
        """
        servers      = ["https://10.0.0.1:8501", "https://10.0.0.2:8501"]
        ca_file      = "/etc/caserver/https-ca.pem"
        token_file   = "/etc/caserver/token"
        socket       = "/run/caserver-workload/api.sock"
        metrics_addr = "[::1]:8510"
        log_level    = "debug"
        workload "web" {
          user      = "1001"
          group     = "1002"
          socket    = "/run/web/api.sock"
          directory = "/run/web"
          key_mode  = "0640"
          exec      = ["true", "a b"]
          pkcs12_password_file = "/etc/password"
        }
        workload "api.v1" { user = "root" }
        """,
    )

    assert found.access.servers == ("https://10.0.0.1:8501", "https://10.0.0.2:8501")
    assert found.access.client.ca_file == Path("/etc/caserver/https-ca.pem")
    assert found.access.credentials == Path("/etc/caserver/token")
    assert (found.metrics, found.log_level, found.log_json) == (("::1", 8510), "debug", False)
    assert found.owners == {"web": 1001, "api.v1": 0}
    web, api = found.workloads
    assert web == Workload(
        "web", 1001, 1002, Path("/run/web/api.sock"), Path("/run/web"), 0o640, ("true", "a b"), Path("/etc/password")
    )
    assert api == Workload("api.v1", 0)


@pytest.mark.usefixtures("programs_of_examples")
def test_the_example_loads() -> None:
    found = read_settings([str(ROOT / "configs" / "workload.hcl")], client=CLIENT)

    assert [each.service for each in found.workloads] == ["web", "payments"]


def test_only_its_user_and_group_can_open_the_socket_of_a_service() -> None:
    path = Path("/run/web.sock")

    assert Workload("web", socket=path).own_socket == UnixSocket(path, 0o600)
    assert Workload("web", 1001, socket=path).own_socket == UnixSocket(path, 0o600, 1001)
    assert Workload("web", 1001, 1002, path).own_socket == UnixSocket(path, 0o660, 1001, 1002)


def test_flags_override_files_and_files_the_environment(tmp_path: Path) -> None:
    text = 'servers = ["ca1:8500"]\ntoken_file = "/a"\nworkload "web" { directory = "/run/web" }'
    web = {"web": {"directory": "/run/other", "exec": "true 'a b'"}}

    plain = settings(tmp_path, text, token_file="/b")
    flagged = settings(tmp_path, text, flags={"servers": ["ca2:8500"], "token_file": "/c"}, workloads=web)
    bare = read_settings([], client=CLIENT, workloads=web, token_file="/b")

    assert plain.access == Access(("ca1:8500",), CLIENT, Path("/a"))
    assert flagged.access == Access(("ca2:8500",), CLIENT, Path("/c"))
    assert flagged.workloads == (Workload("web", directory=Path("/run/other"), command=("true", "a b")),)
    assert bare.access == Access(("ca0:8500",), CLIENT, Path("/b"))


@pytest.mark.parametrize(
    ("block", "credentials"),
    [
        ('login { auth_method = "k8s" bearer_token_file = "/t" }', PlatformLogin("k8s", Path("/t"))),
        ('join { token_file = "/t" key_file = "/k" }', HostKey(Path("/t"), Path("/k"))),
    ],
)
def test_the_agent_can_log_in(tmp_path: Path, block: str, credentials: object) -> None:
    web = '\nworkload "web" { directory = "/run/web" }'

    assert settings(tmp_path, block + web, token_file="/of/the/environment").access.credentials == credentials
    assert faults(tmp_path, f'token_file = "/t"\n{block}{web}') == [
        f"workload.hcl:2: {block.split(maxsplit=1)[0]}: cannot be used together with token_file; keep one of them"
    ]


def test_a_login_needs_all_its_settings(tmp_path: Path) -> None:
    web = 'workload "web" { directory = "/run/web" }\n'

    assert faults(tmp_path, web + 'login { bearer_token_file = "token" }') == [
        'workload.hcl:2: login.auth_method: missing; add auth_method = "..."',
        "workload.hcl:2: login.bearer_token_file: the value is not absolute; write the whole path of the file",
    ]
    assert faults(tmp_path, web + 'join { token_file = "/t" key = "/k" }') == [
        'workload.hcl:2: join.key_file: missing; add key_file = "..."',
        'workload.hcl:2: join.key: unknown key; did you mean "key_file"?',
    ]


def test_all_faults_are_reported_at_once(tmp_path: Path) -> None:
    found = faults(
        tmp_path,
        """servers = ["ca1:nothing"]
metrics_addr = "8510"
log_level = "loud"
sokcet = "/run/x"
workload "web" {
  user = "nobody-with-this-name"
  key_mode = "0644"
  directory = "run"
  exec = "no-such-program -x"
}
workload "db" { socket = "/run/db" exec = "true" }
workload "a/b" { socket = "/run/db" }
workload "api" { user = "65534" }
""",
    )

    assert [each.partition("; ")[0] for each in found] == [
        'workload.hcl:1: servers: invalid address "ca1:nothing"',
        'workload.hcl:2: metrics_addr: "8510" is not an address with a port',
        'workload.hcl:3: log_level: "loud" is not a log level',
        'workload.hcl:6: workload.web.user: "nobody-with-this-name" is not a user of this machine',
        'workload.hcl:8: workload.web.directory: "run" is not absolute',
        "workload.hcl:9: workload.web.exec: there is no program no-such-program",
        "workload.hcl:7: workload.web.key_mode: everybody could read the private key",
        "workload.hcl:11: workload.db.exec: has no meaning without files",
        "workload.hcl:12: workload.a/b: SPIFFE ID is not in the expected format: spiffe://<trust domain>/ns/default/dc/<dc>/svc/a/b",
        "workload.hcl:13: workload.api.user: 65534 (nobody) stands for many users",
        "workload.hcl:4: sokcet: unknown key",
        "workload.hcl:12: workload.a/b.socket: /run/db is also workload.db.socket",
        "workload.hcl:13: workload.api: nobody gets this identity",
    ]


def test_a_file_without_services_is_refused(tmp_path: Path) -> None:
    assert faults(tmp_path, 'servers = ["ca1:8500"]') == [
        'workload: missing; use -service and -out, or describe each service in a file: workload "web" { directory = "..." }'
    ]


def test_a_socket_path_must_fit_the_kernel(tmp_path: Path) -> None:
    (fault,) = faults(tmp_path, f'socket = "/{"x" * 107}"\nworkload "web" {{ directory = "/run/web" }}')

    assert fault.endswith("is too long; use up to 107 bytes")


@pytest.mark.parametrize(
    ("command", "operator"),
    [
        ("true one && true two", "&&"),
        ("true 'a' || true", "||"),
        ("true | true", "|"),
        ("true -t; true", ";"),
        ("true one&&true", "&&"),
        ("true $(cat pid)", "$("),
        ("true `cat pid`", "`"),
        ("true a> b", ">"),
        ("true &", "&"),
        ("true >/dev/null", ">"),
        ("true 2>&1", "2>&"),
        ('true "it\'s" < file', "<"),
    ],
)
def test_a_shell_operator_is_refused(command: str, operator: str) -> None:
    with pytest.raises(InvalidConfig) as caught:
        read_settings([], client=CLIENT, workloads={"web": {"directory": "/web", "exec": command}})

    assert f'workload.web.exec: "{operator}" needs a shell' in caught.value.detail
    assert "sh -c" in caught.value.detail


@pytest.mark.parametrize(
    ("command", "arguments"),
    [
        ("true -c 'a && b > c'", ("-c", "a && b > c")),
        (r'true "\" ; " \; "|"', ('" ; ', ";", "|")),
        ("true http://a/?b=1&c=2 a|b 5|6 s|a|b|", ("http://a/?b=1&c=2", "a|b", "5|6", "s|a|b|")),
        (["true", "&&"], ("&&",)),
    ],
)
def test_an_operator_in_quotes_or_inside_a_word_is_an_argument(command: object, arguments: tuple[str, ...]) -> None:
    found = read_settings([], client=CLIENT, workloads={"web": {"directory": "/web", "exec": command}})

    assert found.workloads[0].command == ("true", *arguments)


@pytest.mark.parametrize(
    ("given", "fault"),
    [
        ({"exec_roots": "true && true"}, 'exec_roots: "&&" needs a shell'),
        ({"exec_roots": [""]}, "exec_roots: the name of the program is empty"),
        ({"exec_roots": [], "exec_roots_spread": "1m"}, "exec_roots_spread: has no meaning without exec_roots"),
        ({"exec_spread": "1m"}, "exec_spread: has no meaning without exec"),
        ({"exec": "true", "exec_spread": "1m", "exec_offset": "1m"}, "exec_offset: .* is not below exec_spread"),
        ({"exec_roots_spread": "2h"}, "exec_roots_spread: .*1h"),
        ({"exec_roots_spread": 60}, 'exec_roots_spread: 60 has no unit.*"60s"'),
        ({"exec_roots_spread": "1m", "exec_roots_offset": 20}, "exec_roots_offset: 20 has no unit"),
        ({"exec_roots_spread": "1m", "exec_roots_offset": "60s"}, "exec_roots_offset: .* is not below"),
        ({"exec_roots_offset": "0s"}, "exec_roots_offset: .* is not below"),
    ],
)
def test_faults_of_the_command_for_roots(given: dict[str, object], fault: str) -> None:
    with pytest.raises(InvalidConfig, match=fault):
        read_settings([], client=CLIENT, workloads={"web": {"directory": "/web", "exec_roots": "true", **given}})


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ('holder = "a b"', 'holder: "a b" is not a name'),
        ('holder = "a"\nstate_dir = "/s"', "holder: a host that joins has its name"),
        ('ephemeral = true\nstate_dir = "/s"', "ephemeral: a host that joins has its name"),
    ],
)
def test_faults_of_the_holder(tmp_path: Path, text: str, fault: str) -> None:
    (found,) = faults(tmp_path, f'{text}\nworkload "web" {{ directory = "/web" }}')

    assert fault in found


def test_only_an_ephemeral_agent_has_the_host_name_as_holder(tmp_path: Path) -> None:
    found = [
        settings(tmp_path, f'{each}\nworkload "web" {{ directory = "/web" }}') for each in ("", "ephemeral = true")
    ]

    assert [each.holder for each in found] == ["", socket.gethostname()]


def with_check(address):
    return read_settings([], client=ClientSettings(), workloads={"web": {"directory": "/run/web", "check": address}})


@pytest.mark.parametrize(
    ("text", "host"), [("127.0.0.1", "127.0.0.1"), ("[::1]", "::1"), ("db_1.local.", "db_1.local.")]
)
def test_check_names_host_and_port(text, host):
    assert with_check(f"{text}:5432").workloads[0].check == (host, 5432)


@pytest.mark.parametrize("address", ["8443", ":8443", "*:8443", "a..b:1", "localhost/x:1", "https://localhost:8443"])
def test_check_refuses_what_cannot_be_reached(address):
    with pytest.raises(InvalidConfig, match=r'workload.web.check: ".*write it as "127.0.0.1:8443"'):
        with_check(address)


def test_check_without_files_needs_a_private_place_for_keys():
    workloads = {"db": {"directory": "/run/db"}, "web": {"socket": "/run/web.sock", "check": "127.0.0.1:8443"}}
    with pytest.raises(InvalidConfig, match=r"workload.web.check: .*set state_file"):
        read_settings([], client=ClientSettings(), workloads=workloads)

    assert read_settings([], client=ClientSettings(), workloads=workloads, flags={"state_file": "/var/lib/state"})
