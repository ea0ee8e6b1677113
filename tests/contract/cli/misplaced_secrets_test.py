"""A secret in place of the path of its file is called content, and is never repeated."""

from __future__ import annotations

import base64
import json
import shlex
import traceback
from pathlib import Path

import pytest

from caserver.cli import main
from caserver.cli.frame.verbs import VERBS
from caserver.client import ClientError
from caserver.client.servers import TokenFile
from caserver.common.join_string import JoinString
from caserver.common.text.fields import Secret
from caserver.common.text.text_files import NotAPath, checked_path, read_text
from tests.testkit.keys import key_pem

KEY = key_pem("ec-256")
UUID = "6c1fa2f8-7f7c-4b3b-9b0c-1d8f8d4e2a57"
CLUSTER_SECRET = "q2/Zx//8c1Vt+u0Hk3mN7yR5bW9eL4aD6fG1jP0sTiU="
SECRETS = {
    "join string": JoinString(("127.0.0.1:8501",), ("ab" * 32,), ("web",), "0a1b", 1, Secret(UUID)).reveal(),
    "token": UUID,
    "cluster secret": CLUSTER_SECRET,
    "two cluster secrets": f"{CLUSTER_SECRET}\n{CLUSTER_SECRET}",
    "key": KEY,
    "key in one line": KEY.replace("\n", " "),
    "key in base64": base64.b64encode(KEY.encode()).decode(),
    "body of a key": "".join(KEY.splitlines()[1:-1]),
    "JWT": f"eyJhbGciOiJFUzI1NiJ9.eyJzdWIiOiJ3ZWIifQ.{'Qx7-' * 80}",
    "token of Vault": "hvs.CAESIJ3k_9xQ2mZ7-vB1nR5tY8wL0pD4",
    "token of OpenBao": "s.Zk3Qm7Xv1Nr5Ty8Wl0Pd4Hc2",
    "hex": "9f86d081884c7d659a2feaa0c55ad015",
}
NOBODY = "-http-addr=unix:///nonexistent/caserver.sock"
WEB = f"-once {NOBODY} -service=web -out=web"
COMMANDS = [
    f"workload {WEB} -state-dir=state -join-file=@@",
    f"workload {WEB} -token-file=@@",
    f"CONSUL_HTTP_TOKEN_FILE=@@ workload {WEB}",
    "install -dry-run -service=web -out=web -join-file=@@",
    f"members {NOBODY} -token-file @@",
    f"CASERVER_HTTP_TOKEN_FILE=@@ members {NOBODY}",
    "CONSUL_CLIENT_CERT=@@ members -http-addr=https://127.0.0.1:1",
    "CONSUL_CLIENT_KEY=@@ members -http-addr=https://127.0.0.1:1",
    f"login {NOBODY} -method=m -token-sink-file=sink -bearer-token-file=@@",
    "init -out=new -restore=backup.snap -secret-file=@@ ca1=127.0.0.1",
    "CASERVER_CLUSTER_SECRET_FILE=@@ validate server.hcl",
    f"connect ca update {NOBODY} PrivateKey=@@@",
    f"connect ca doctor {NOBODY} -cert=cert.pem -key=@@",
    f"connect ca install-chain {NOBODY} -- @@",
    f"acl policy create {NOBODY} -name=p -rules=@@@",
    "snapshot inspect -- @@",
]
SETTINGS = [
    ("validate", "cluster_secret_file = @@"),
    ("validate", "key_file = @@"),
    ("validate", "tls { https { cert_file = @@ key_file = @@ } }"),
    ("workload -config-file", "token_file = @@"),
    ("workload -config-file", 'state_dir = "/nonexistent"\njoin_file = @@'),
    ("workload -config-file", 'login { auth_method = "m" bearer_token_file = @@ }'),
    ("workload -config-file", "join { token_file = @@ key_file = @@ }"),
    ("workload -config-file", 'workload "web" { directory = "/nonexistent" pkcs12_password_file = @@ }'),
]


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("server.hcl").write_text(f'data_dir = "{tmp_path}/data"\n')


def refusal(command: str, secret: str, capsys: pytest.CaptureFixture[str]) -> str:
    words = [each[::-1].replace("@@", secret[::-1], 1)[::-1] for each in shlex.split(command)]
    environ = dict([words.pop(0).split("=", 1)]) if command[0].isupper() else {}
    assert main(words, environ) != 0
    output = "".join(capsys.readouterr())
    assert not [at for at in range(len(secret) - 11) if secret[at : at + 12] in output]
    return output


@pytest.mark.parametrize("command", COMMANDS)
def test_flags_arguments_and_variables(command: str, capsys: pytest.CaptureFixture[str]) -> None:
    for secret in SECRETS.values():
        assert "the content, not a file" in refusal(command, secret, capsys)


@pytest.mark.parametrize(("verb", "setting"), SETTINGS)
def test_settings(verb: str, setting: str, capsys: pytest.CaptureFixture[str]) -> None:
    for secret in SECRETS.values():
        Path("given.hcl").write_text(setting.replace("@@", json.dumps(secret)))
        assert "the content, not a file" in refusal(f"{verb} given.hcl", secret, capsys)


@pytest.mark.parametrize("command", ["workload @@", f"connect ca update {NOBODY} @@"])
@pytest.mark.parametrize("name", ["join string", "token", "key"])
def test_a_secret_without_its_flag(command: str, name: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert "looks like" in refusal(command, SECRETS[name], capsys)


@pytest.mark.parametrize("password", ["correct horse battery", "my.pass/word-2026", "/begins-with-a-slash"])
def test_a_secret_of_any_form(password: str, capsys: pytest.CaptureFixture[str]) -> None:
    verb, setting = SETTINGS[-1]
    Path("given.hcl").write_text(setting.replace("@@", json.dumps(password)))

    assert "may be the secret itself" in refusal(f"{verb} given.hcl", password, capsys)
    assert "may be the secret itself" in refusal(f"members {NOBODY} -token-file=@@", password, capsys)


@pytest.mark.parametrize("key", ["Token", "private_key", "AuthMethod.Params.secret_id", "AuthMethod.Params.password"])
@pytest.mark.parametrize("form", ["{}=@@@", "{}= @@", "{}:@@", "@@ {}="])
def test_update_never_repeats_the_value_of_a_secret_key(
    key: str, form: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert "may be" in refusal(f"connect ca update {NOBODY} {form.format(key)}", "correct-horse-battery", capsys)


def test_update_sends_no_padded_secret_as_a_key(capsys: pytest.CaptureFixture[str]) -> None:
    assert "looks like a secret" in refusal(f"connect ca update {NOBODY} @@", CLUSTER_SECRET, capsys)


@pytest.mark.parametrize("argument", ["RootCert=@a.crt", "Token=@./a.token", "Token=@own/a.token", "LeafCertTTL"])
def test_update_names_what_is_no_secret(argument: str, capsys: pytest.CaptureFixture[str]) -> None:
    Path("own").mkdir()

    assert argument.rpartition("@")[2] in refusal(f"connect ca update {NOBODY} {argument}", "", capsys)


def test_every_flag_that_reads_a_file_is_checked(capsys: pytest.CaptureFixture[str]) -> None:
    others = {"token-sink-file", "pid-file", "log-file", "disable-keyring-file"}
    flags = {flag.name: verb for verb, each in VERBS.items() for _, group in each.flags for flag in group}
    for name in {each for each in flags if each.endswith("-file")} - others:
        assert f"-{name}: this looks like" in refusal(f"{flags[name]} -{name}=@@", UUID, capsys)


def test_the_traceback_of_a_program_has_no_secret() -> None:
    with pytest.raises(ClientError, match="the content, not a file") as caught:
        TokenFile(Path(UUID)).token()

    assert UUID not in "".join(traceback.format_exception(caught.value))


@pytest.mark.parametrize(
    "path",
    [
        "web.token",
        f"/run/tokens/{UUID}",
        "/var/lib/kubelet/pods/volumes/secrets/of/stage=test/token",
        "caserver-join-1/web",
    ],
)
def test_a_missing_file_is_still_named(path: str) -> None:
    with pytest.raises(OSError, match=f"cannot read {path} "):
        read_text(Path(path))


def test_a_file_may_have_any_name() -> None:
    with pytest.raises(NotAPath):
        checked_path(UUID)
    Path(UUID).write_text("x")

    assert read_text(checked_path(UUID, any_form=True)) == "x"
