"""Every place that takes a JWT from a user reads the same forms."""

import json

import pytest

from caserver.cli import main
from caserver.client.client import ClientError, UnexpectedResponse
from caserver.client.login import AuthMethodLogin
from caserver.common.environment import SystemClock
from caserver.host.signer.https import HTTPS
from caserver.host.signer.settings import APIServer
from caserver.host.workload.machines.jwts import jwt_of
from tests.testkit.builders import jwts
from tests.testkit.client.logins import Rig
from tests.testkit.doubles.scripted import scripted_server
from tests.testkit.traffic.memory_tls import ROOT

JWT = jwts.sign(jwts.claims_at(0))
INDENTED = f"ewogImFsZyI6ICJFUzI1NiIKfQ.{JWT.partition('.')[2]}"  # its header begins with a line break


@pytest.fixture(scope="module")
def server():
    with scripted_server() as running:
        running.answers('{"SecretID": "s3cret"}')
        yield running


def log_in(server, file):
    files = [f"-bearer-token-file={file}", f"-token-sink-file={file}.sink"]
    return main(["login", "-method=ci", *files, f"-http-addr={server.address}"], {})


async def token_of_signer(file):
    ca_file = file.with_name("ca.pem")
    ca_file.write_text(ROOT)
    transport = HTTPS(APIServer("https://127.0.0.1", ca_file, file), SystemClock())
    await transport.close()
    return transport._credentials()[0]


@pytest.mark.parametrize(
    ("content", "jwt"),
    [
        (json.dumps({"value": JWT}, separators=(",", ":")).encode(), JWT),
        (f'"{JWT}"'.encode(), JWT),
        (f"Authorization: Bearer {JWT}\n".encode(), JWT),
        (f"{JWT}\r\n".encode("utf-16"), JWT),
        (INDENTED.encode(), INDENTED),
    ],
    ids=["JSON", "quoted", "header", "UTF-16", "indented"],
)
async def test_all_places_find_the_same_jwt(server, tmp_path, content, jwt):
    file = tmp_path / "jwt"
    file.write_bytes(content)

    assert log_in(server, file) == 0
    assert json.loads(server.asked[-1].body) == {"AuthMethod": "ci", "BearerToken": jwt}
    assert AuthMethodLogin("ci", file).members()["BearerToken"] == jwt
    assert jwt_of(file) == jwt_of(("cat", str(file))) == jwt
    assert await token_of_signer(file) == jwt


@pytest.mark.parametrize("token", ["static-token", f"proxy:{JWT}"], ids=["static", "prefixed"])
async def test_a_token_for_kubernetes_need_not_be_a_jwt(tmp_path, token):
    (tmp_path / "token").write_text(f"{token}\n")

    assert await token_of_signer(tmp_path / "token") == token


@pytest.mark.parametrize(
    ("content", "cause"),
    [('{"error": "s3cret"}', "has no JWT"), (f"{JWT} {JWT}s3cret", "has several JWTs")],
    ids=["none", "two"],
)
def test_a_failed_login_names_the_file_without_one_jwt(server, tmp_path, capsys, content, cause):
    rig = Rig(tmp_path)
    rig.jwt.write_text(content)
    rig.cluster.fails = True

    with pytest.raises(UnexpectedResponse) as refusal:
        rig.login.token()
    assert log_in(server, rig.jwt) == 1

    for message in (str(refusal.value), capsys.readouterr().err):
        assert f"{rig.jwt} {cause}" in message
        assert "s3cret" not in message


@pytest.mark.parametrize("prefix", ["jwt_", "token-", "t"])
def test_a_machine_finds_its_jwt_behind_a_prefix(prefix):
    assert jwt_of(("echo", f"{prefix}{JWT}")) == JWT


def test_an_object_inside_the_header_does_not_begin_the_jwt():
    jwt = f"eyAiandrIjogeyJrIjoxfX0.{JWT.partition('.')[2]}"  # { "jwk": {"k":1}}

    assert jwt_of(("echo", jwt)) == jwt


def test_an_empty_file_is_named_as_empty(tmp_path):
    (tmp_path / "jwt").write_text("\n")

    with pytest.raises(ClientError, match="has nothing"):
        jwt_of(tmp_path / "jwt")
