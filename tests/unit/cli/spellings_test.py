"""A flag, its variable and its setting read each spelling in the same way."""

from __future__ import annotations

import json
import os
import pwd
from pathlib import Path

import pytest

from caserver.cli.frame.flags import Kind, Takes, UsageError, parse
from caserver.cli.frame.verbs import VERBS
from caserver.cli.programs import workload
from caserver.cli.programs.server_config import load
from caserver.common.text.values import READ_PATHS, WRITTEN_PATHS
from caserver.errors import InvalidConfig
from caserver.host.signer.settings import read_settings as read_signer

ME = pwd.getpwuid(os.getuid())
WEB = {"service": "web", "out": "/run/web"}
FLAGS = {(flag.name, flag.kind): flag for each in VERBS.values() for _, group in each.flags for flag in group}


@pytest.fixture(autouse=True)
def _own_home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", "/home/op")


def file_of(settings):
    Path("settings.json").write_text(json.dumps(settings))
    return "settings.json"


def nested(key, value):
    first, _, rest = key.partition(".")
    return {first: nested(rest, value) if rest else value}


def agent(*words):
    return workload._read(VERBS["workload"].parse(words), {})


def flags(**given):
    return [f"-{name}={value}" for name, value in given.items()]


def server(*words, **environ):
    return load(VERBS["agent"].parse(words), {"CASERVER_DATA_DIR": "/data", "CASERVER_NODE_NAME": "n1", **environ})


@pytest.mark.parametrize(
    ("flag", "key", "spelling", "member", "expected"),
    [
        ("out", "directory", "~/tls", "directory", Path("/home/op/tls")),
        ("out", "directory", "~", "directory", Path("/home/op")),
        ("out", "directory", f"~{ME.pw_name}/tls", "directory", Path(ME.pw_dir, "tls")),
        ("out", "directory", "/run/a,b/~", "directory", Path("/run/a,b/~")),
        ("socket", "socket", "unix:///run/web.sock", "socket", Path("/run/web.sock")),
        ("socket", "socket", "unix:/run/web.sock", "socket", Path("/run/web.sock")),
        ("socket", "socket", "unix://~/web.sock", "socket", Path("/home/op/web.sock")),
        ("exec", "exec", "true a,b \\\n  'c; d'", "command", ("true", "a,b", "c; d")),
    ],
)
def test_the_settings_of_a_service(flag, key, spelling, member, expected):
    by_flag = agent(*flags(**WEB | {flag: spelling}))
    by_file = agent("-config-file", file_of({"workload": {"web": {"directory": "/run/web", key: spelling}}}))

    assert by_flag == by_file
    assert getattr(by_flag.workloads[0], member) == expected


@pytest.mark.parametrize(
    ("flag", "key", "spelling", "expected"),
    [
        ("http-addr", "servers", "ca1:8500, ca2:8500", ("ca1:8500", "ca2:8500")),
        ("http-addr", "servers", "https://a/ca,https://b/ca", ("https://a/ca", "https://b/ca")),
        ("http-addr", "servers", "https://user:a,b@ca1", ("https://user:a,b@ca1",)),
        ("http-addr", "servers", "unix://~/a,b", ("unix:///home/op/a,b",)),
        ("token-file", "token_file", "~/token", Path("/home/op/token")),
        ("ca-file", "ca_file", "~/ca.pem", Path("/home/op/ca.pem")),
        ("trust-domain", "trust_domain", "Example.ORG.", "example.org"),
        ("trust-domain", "trust_domain", "spiffe://example.org", "example.org"),
    ],
)
def test_the_settings_of_agent_and_signer(flag, key, spelling, expected):
    given = {"servers": "ca1:8500", key: spelling}
    by_flag = agent(*flags(**WEB | {"http-addr": "ca1:8500", flag: spelling}))
    by_file = agent(*flags(**WEB), "-config-file", file_of(given))
    signer = read_signer([file_of(given)], {"KUBERNETES_SERVICE_HOST": "k8s"})

    assert by_flag == by_file
    assert (signer.access, signer.trust_domain) == (by_flag.access, by_flag.trust_domain)
    access = by_flag.access
    assert expected in (access.servers, access.credentials, access.client.ca_file, by_flag.trust_domain)


@pytest.mark.parametrize(
    ("flag", "key", "spelling", "expected"),
    [
        ("data-dir", "data_dir", "~/ca", "/home/op/ca"),
        ("data-dir", "data_dir", "~ca", "~ca"),
        ("client", "client_addr", "unix://~/api.sock", "/home/op/api.sock"),
        ("client", "client_addr", "127.0.0.1,127.0.0.2", "('127.0.0.1', '127.0.0.2')"),
        ("allow-write-http-from", "http_config.allow_write_http_from", "10.0.0.0/8, ::1", "/8'), IPv6Network('::1/"),
    ],
)
def test_the_settings_of_a_server(flag, key, spelling, expected):
    by_flag = server(f"-{flag}={spelling}")
    by_variable = server(**{f"CASERVER_{key.replace('.', '_').upper()}": spelling})
    by_file = server("-config-file", file_of({"data_dir": "/data"} | nested(key, spelling)), CASERVER_DATA_DIR="")

    assert by_flag == by_variable == by_file
    assert expected in repr((by_flag.data_dir, by_flag.listen, by_flag.http))


@pytest.mark.parametrize(
    ("flag", "variable", "spelling"),
    [
        ("ca-file", "CONSUL_CACERT", "~/ca.pem"),
        ("token-file", "CASERVER_HTTP_TOKEN_FILE", "~/token"),
        ("http-addr", "CONSUL_HTTP_ADDR", "unix://~/api.sock"),
    ],
)
def test_the_variables_of_clients(flag, variable, spelling):
    by_flag = agent(*flags(**WEB | {flag: spelling}))
    by_variable = workload._read(VERBS["workload"].parse(flags(**WEB)), {variable: spelling})

    assert (by_flag.access.servers, by_flag.access.credentials) == (
        by_variable.access.servers,
        by_variable.access.credentials,
    )
    assert by_flag.access.client.ca_file == by_variable.access.client.ca_file
    assert spelling not in repr(by_variable.access)


def test_names_lose_commas_and_final_dots():
    spelling, expected = "lb.example., localhost.", ["lb.example", "localhost"]

    assert VERBS["init"].parse([f"-name={spelling}"]).texts("name") == expected
    for given in (spelling, [spelling]):
        assert [*server("-config-file", file_of({"tls": {"auto": True, "names": given}})).tls.names] == expected
    assert [*server(CASERVER_TLS_AUTO="true", CASERVER_TLS_NAMES=spelling).tls.names] == expected


def test_the_line_end_of_a_windows_script_causes_a_warning(capsys):
    VERBS["workload"].parse(["-out=/run/web\r"])
    by_file = agent("-config-file", file_of({"workload": {"web": {"directory": "/run/web\r"}}}))

    assert "-out: white space at the beginning or end" in capsys.readouterr().err
    assert "workload.web.directory: white space at the beginning or end" in by_file.warnings[0]


@pytest.mark.parametrize(
    ("text", "remedy"),
    [
        ('// web\n{"log_json": true}', "remove the comments"),
        ('{"servers": ["https://a#b"],\n}', "remove the comma"),
        ("```json\n{}\n```", "remove the lines with ```"),
    ],
)
def test_json_as_people_write_it_is_refused_with_the_cause(text, remedy):
    Path("a.json").write_text(text)

    with pytest.raises(InvalidConfig, match=remedy):
        agent("-config-file=a.json")


def test_the_flag_for_the_token_is_used_or_causes_a_warning():
    parsed = VERBS["workload"].parse([*flags(**WEB), "-token=secret"])

    assert workload._read(parsed, {"CONSUL_HTTP_TOKEN_FILE": "/token"}).access.credentials is None
    assert agent(*flags(**WEB), "-token=secret", "-token-file=/token").warnings[0].startswith("-token is ignored")


def test_every_path_of_every_command_expands_the_tilde():
    for (name, kind), flag in FLAGS.items():
        if kind in (*READ_PATHS, *WRITTEN_PATHS, Kind.SOCKET):
            assert [*parse([f"-{name}=~/x"], [flag]).given.values()] in (["/home/op/x"], [["/home/op/x"]]), name
    assert VERBS["snapshot save"].parse(["~/x"]).arguments == ["/home/op/x"]
    assert VERBS["acl policy create"].parse(["-rules=@~/x"]).text("rules") == "@/home/op/x"


@pytest.mark.parametrize("spelling", ["~/data", "s3://data"])
def test_a_directory_that_an_earlier_release_made_stays_in_use(spelling, tmp_path, capsys):
    Path(spelling).mkdir(parents=True)

    by_flag, by_variable = server(f"-data-dir={spelling}"), server(CASERVER_DATA_DIR=spelling)

    assert by_flag.data_dir == by_variable.data_dir == tmp_path / spelling
    assert "Warning: -data-dir: using " in capsys.readouterr().err
    assert by_variable.warnings[0].startswith("CASERVER_DATA_DIR: data_dir: using ")


def test_a_stray_tilde_does_not_hide_a_file_at_home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    Path("~").mkdir()
    Path("token").touch()

    assert VERBS["members"].parse(["-token-file=~/token"]).text("token-file") == str(tmp_path / "token")


@pytest.mark.parametrize(
    ("flag", "key", "spelling"),
    [
        ("out", "directory", "~no-such-user/tls"),
        ("out", "directory", "unix:///run/web"),
        ("socket", "socket", "tcp://127.0.0.1:8081"),
        ("socket", "socket", "unix://"),
        ("exec", "exec", "true && true"),
        ("trust-domain", "trust_domain", "spiffe://example.org/web"),
    ],
)
def test_what_a_flag_refuses_its_setting_refuses(flag, key, spelling):
    block = {"directory": "/run/web"}
    top = {"workload": {"web": block}}
    (top if key == "trust_domain" else block)[key] = spelling

    with pytest.raises((UsageError, InvalidConfig), match=f"{flag}:|{key}:"):
        agent(*flags(**WEB | {flag: spelling}))
    with pytest.raises(InvalidConfig, match=f"{key}:"):
        agent("-config-file", file_of(top))


def test_no_flag_drops_a_value_in_silence():
    for flag in FLAGS.values():
        if flag.takes is Takes.VALUE:
            first, second = flag.choices[:2] or ("a", "b")
            assert parse([f"-{flag.name}={first}", f"-{flag.name}={second}"], [flag]).overridden == [flag]


@pytest.mark.parametrize(
    ("verb", "words"),
    [
        ("workload", ["-once", "-service=web", "-service=db"]),
        ("workload", ["-exec=a", "-exec=b", "-once"]),
        ("install", ["-service=web", "-service=db"]),
        ("connect ca sign", ["-service=web", "-service=db"]),
        ("acl token delete", ["-id=a", "-id=b"]),
        ("acl host delete", ["-name=a", "-name=b"]),
    ],
)
def test_two_objects_for_one_command_are_refused(verb, words):
    with pytest.raises(UsageError, match="may be given only once"):
        VERBS[verb].parse(words)


@pytest.mark.parametrize(
    ("verb", "words", "expected", "warning"),
    [
        ("members", ["-token=first", "-token=second"], "second", "-token is given more than once, and only the last"),
        ("members", ["-token=same", "-token=same"], "same", ""),
        ("members", ["-token=", "-token=second"], "second", ""),
        ("workload", ["-service=web", "-service=db"], "db", "takes several from -config-file"),
        ("workload", ["-exec=a", "-exec=", "-once"], "", "only the last value counts"),
        ("workload", ["-service=web,db"], "web,db", "counts as the name of one service"),
        ("connect ca jwt", ["-audience=CN=db,O=Example"], ["CN=db,O=Example"], "counts as one audience"),
        ("acl join-token create", ["-service=web, db", "-service=api"], ["web", "db", "api"], ""),
        ("acl token create", ["-service-identity=web,db"], ["web", "db"], ""),
        ("acl token create", ["-service-identity=web:dc1,dc2"], ["web:dc1,dc2"], ""),
        ("acl token create", ["-policy-name=a,b"], ["a", "b"], ""),
        ("login", ["-meta=a=b,c"], ["a=b,c"], ""),
    ],
)
def test_repetitions_and_commas(verb, words, expected, warning, capsys):
    parsed = VERBS[verb].parse(words)

    printed = capsys.readouterr().err
    assert parsed.given[words[0][1:].partition("=")[0]] == expected
    assert (warning in printed, bool(printed)) == (True, bool(warning))
    assert "first" not in printed
    assert "second" not in printed
