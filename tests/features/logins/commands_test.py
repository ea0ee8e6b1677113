"""``caserver login`` and ``logout``, auth methods, binding rules and hosts. Output and errors are those recorded of Consul."""

from __future__ import annotations

import io
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from caserver.cli import main
from tests.testkit.builders import jwts
from tests.testkit.cli.scripted_answers import HOST, Session
from tests.testkit.doubles.scripted import scripted_server

RULE_ID = "3b30378e-f274-f343-1cb3-b51f1711e609"
METHOD = {
    "MaxTokenTTL": "5m0s",
    "Name": "c1",
    "Type": "jwt",
    "DisplayName": "C one",
    "Description": "d",
    "TokenLocality": "local",
    "Config": {"BoundAudiences": ["caserver"], "BoundIssuer": "https://issuer.test"},
    "CreateIndex": 360,
    "ModifyIndex": 365,
}
SHOWN_METHOD = """\
Name:          c1
Type:          jwt
DisplayName:   C one
Description:   d
MaxTokenTTL:   5m0s
TokenLocality: local
Config:
{
  "BoundAudiences": [
    "caserver"
  ],
  "BoundIssuer": "https://issuer.test"
}
"""
RULE = {
    "ID": RULE_ID,
    "Description": "r",
    "AuthMethod": "c1",
    "Selector": "value.service==web",
    "BindType": "service",
    "BindName": "${value.service}",
    "CreateIndex": 371,
    "ModifyIndex": 372,
}
SHOWN_RULE = f"""\
ID:           {RULE_ID}
AuthMethod:   c1
Description:  r
BindType:     service
BindName:     ${{value.service}}
Selector:     value.service==web

"""
SHOWN_RULES = f"""\
{RULE_ID}:
   AuthMethod:   c1
   Description:  r
   BindType:     service
   BindName:     ${{value.service}}
   Selector:     value.service==web
   Create Index: 371
   Modify Index: 372

"""


@pytest.fixture
def session(capsys: pytest.CaptureFixture[str]) -> Iterator[Session]:
    with scripted_server() as server:
        yield Session(server, capsys)


def test_an_auth_method_is_created_and_shown(session: Session, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config = json.dumps(METHOD["Config"])
    (tmp_path / "config.json").write_text(config)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(config.encode())))
    for given in (config, f"@{tmp_path / 'config.json'}", "-"):
        words = ("create", "-name=c1", "-type=jwt", "-max-token-ttl=5m", "-display-name=C one", f"-config={given}")

        assert session.run("auth-method", *words, answers=(METHOD,)) == 0
        assert session.out == SHOWN_METHOD
        assert session.sent() == {
            "Name": "c1",
            "Type": "jwt",
            "DisplayName": "C one",
            "MaxTokenTTL": "5m",
            "Config": METHOD["Config"],
        }


def test_an_auth_method_without_an_issuer_gets_a_warning(session: Session) -> None:
    assert session.run("auth-method", "create", "-name=c1", "-config={}", answers=(METHOD | {"Config": {}},)) == 0
    assert "only JWTs that name no issuer" in session.err


def test_an_unusable_key_of_a_set_gets_a_warning(session: Session) -> None:
    keys = [jwts.jwk("ec-256", "good"), jwts.jwk("ec-256", "odd", alg="RS256")]
    written = METHOD | {"Config": METHOD["Config"] | {"JWKS": {"keys": keys}}}

    assert session.run("auth-method", "create", "-name=c1", "-config={}", answers=(written,)) == 0
    assert ('"odd"' in session.err, "good" in session.err) == (True, False)


def test_an_update_keeps_what_no_flag_names(session: Session) -> None:
    assert session.run("auth-method", "update", "-name=c1", "-description=new", answers=(METHOD, METHOD)) == 0
    assert session.sent() == METHOD | {"Description": "new"}
    assert (
        session.run("auth-method", "update", "-name=c1", "-no-merge", "-description=new", answers=(METHOD, METHOD)) == 0
    )
    assert session.sent() == {"Name": "c1", "Type": "jwt", "Description": "new"}
    assert session.run("binding-rule", "update", f"-id={RULE_ID}", "-description=new", answers=(RULE, RULE)) == 0
    assert session.sent() == RULE | {"Description": "new"}


def test_lists_and_single_objects_have_the_layout_of_consul(session: Session) -> None:
    listed = {name: METHOD[name] for name in ("Name", "Type", "Description", "CreateIndex", "ModifyIndex")}
    session.run("auth-method", "list", "-meta", answers=([listed],))
    assert session.out == (
        "c1:\n   Type:         jwt\n   Description:  d\n   Create Index: 360\n   Modify Index: 365\n\n"
    )
    session.run("binding-rule", "list", "-method=c1", "-meta", answers=([RULE, RULE | {"AuthMethod": "other"}],))
    assert session.out == SHOWN_RULES
    session.run("binding-rule", "read", "-id=3b3037", answers=([RULE], RULE))
    assert session.out == SHOWN_RULE
    session.run("binding-rule", "read", f"-id={RULE_ID}", "-format=json", answers=(RULE,))
    assert json.loads(session.out) == RULE


def test_a_binding_rule_binds_to_a_service_and_warns_of_two_variables(session: Session) -> None:
    words = ("-method=c1", "-bind-name=${value.ns}-${value.sa}")

    assert session.run("binding-rule", "create", *words, answers=(RULE,)) == 0
    assert session.sent() == {"AuthMethod": "c1", "BindName": "${value.ns}-${value.sa}", "BindType": "service"}
    assert session.err.startswith("Warning: different JWTs can get the same service")


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("auth-method create -type=jwt", "Missing required '-name' flag"),
        (
            "auth-method create -name=c4 -type=jwt -config=@nope.json",
            "Error loading configuration file: Failed to read file",
        ),
        ("auth-method create -name=c4 -type=jwt -config={", "Error parsing JSON configuration file"),
        ("auth-method read", "Must specify the -name parameter"),
        ("auth-method delete", "Must specify the -name parameter"),
        ("binding-rule create -bind-name=x", "Missing required '-method' flag"),
        ("binding-rule create -method=c1", "Missing required '-bind-name' flag"),
        ("binding-rule read", "Must specify the -id parameter"),
        ("binding-rule delete", "Must specify the -id parameter"),
        ("join-token create", "Missing required '-service' flag"),
    ],
)
def test_a_missing_flag_is_reported(session: Session, words: str, error: str) -> None:
    assert session.run(*words.split()) == 1
    assert session.err.startswith(error)
    assert not session.targets


def test_what_does_not_exist_cannot_be_read(session: Session) -> None:
    session.server.answers("", 404)

    session.run("auth-method", "read", "-name=nope")
    assert session.err == 'Auth method not found with name "nope"\n'
    session.run("binding-rule", "read", f"-id={RULE_ID}")
    assert session.err == f'Binding rule not found with ID "{RULE_ID}"\n'


def test_deletions_say_what_is_gone(session: Session) -> None:
    session.run("auth-method", "delete", "-name=c2", answers=(True,))
    assert session.out == 'Auth method "c2" deleted successfully\n'
    session.run("binding-rule", "delete", f"-id={RULE_ID}", answers=(True,))
    assert session.out == f'Binding rule "{RULE_ID}" deleted successfully\n'
    session.run("host", "delete", "-id=1111", answers=([HOST], [HOST], True))
    assert session.out == f'Host "{HOST["ID"]}" deleted successfully\n'


def test_a_join_token_is_shown_with_its_services(session: Session) -> None:
    words = ("-service=web", "-service=db", "-ttl=1h", "-description=rack 7")

    assert session.run("join-token", "create", *words, answers=(HOST,)) == 0
    assert session.sent() == {"Services": ["web", "db"], "Description": "rack 7", "TTL": "1h"}
    assert "JoinToken:    00a3d4e5-0000-4000-8000-000000000001\n" in session.out
    assert "Also Allows:  web-sidecar-proxy, db-sidecar-proxy\n" in session.out
    session.run("host", "list", answers=([HOST | {"Joined": True, "LastProofTime": "2026-11-23T12:00:00Z"}],))
    assert "   Services:     web, db\n   Last Proof:   2026-11-23 12:00:00 +0000 UTC\n" in session.out


class Files:
    """A directory with a JWT, and logins into it."""

    def __init__(self, path: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.path, self._capsys = path, capsys
        (path / "jwt").write_text("a.b.c\n")

    def login(
        self, address: str, *, bearer: str = "jwt", sink: str = "sink", more: tuple[str, ...] = ()
    ) -> tuple[int, str]:
        files = (f"-bearer-token-file={self.path / bearer}", f"-token-sink-file={self.path / sink}")
        environ = {"CONSUL_HTTP_TOKEN_FILE": str(self.path / sink)}  # may not exist yet
        code = main(["login", "-method=c1", *files, f"-http-addr={address}", *more], environ)
        out, err = self._capsys.readouterr()
        assert not out
        return code, err


@pytest.fixture
def files(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Files:
    return Files(tmp_path, capsys)


def test_a_login_replaces_the_file_for_the_token(session: Session, files: Files) -> None:
    session.server.answers('{"SecretID": "s3cret"}')
    (files.path / "target").write_text("old")
    (files.path / "link").symlink_to("target")

    for sink in ("sink", "sink", "no/dir/sink", "link"):
        code, err = files.login(session.server.address, sink=sink, more=("-meta=pod=web=1",))
        assert (code, "aside as link.kept-1" in err if sink == "link" else err == "") == (0, True)
        written = files.path / sink
        assert (written.read_text(), written.stat().st_mode & 0o777) == ("s3cret", 0o600)
    assert not (files.path / "link").is_symlink()
    assert (files.path / "target").read_text() == "old"
    assert session.sent() == {"AuthMethod": "c1", "BearerToken": "a.b.c", "Meta": {"pod": "web=1"}}


def test_a_failed_login_leaves_the_file(session: Session, files: Files) -> None:
    session.server.answers("Permission denied", 403)
    (files.path / "sink").write_text("old")
    (files.path / "empty").write_text("\n")

    assert files.login(session.server.address) == (
        1,
        "Error logging in: Unexpected response code: 403 (Permission denied)\n",
    )
    assert files.login(session.server.address, bearer="empty") == (
        1,
        f"No bearer token found in {files.path / 'empty'}\n",
    )
    assert files.login(session.server.address, more=("-meta=x",)) == (1, "-meta needs the form KEY=VALUE\n")
    assert files.login(session.server.address, bearer="none")[0] == 1
    assert (files.path / "sink").read_text() == "old"


def test_logout_sends_the_token(session: Session, capsys: pytest.CaptureFixture[str]) -> None:
    session.server.answers("true")

    assert main(["logout", "-token=t", f"-http-addr={session.server.address}"], {}) == 0
    assert session.targets == ["POST /v1/acl/logout"]
    session.server.answers("ACL not found", 403)
    assert main(["logout", f"-http-addr={session.server.address}"], {}) == 1
    assert capsys.readouterr().err == "Error destroying token: Unexpected response code: 403 (ACL not found)\n"
