"""During a change of the cluster secret, a command sends its token only to a verified server."""

import socket
import ssl
from contextlib import contextmanager
from datetime import UTC, datetime

import msgspec
import pytest

from caserver.cli import main
from caserver.common.environment import SystemEntropy
from caserver.server.keys.https_ca import HttpsCA
from caserver.server.keys.keyring import Keyring
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.doubles.scripted import scripted_server

OLD, NEW, FOREIGN = (bytes([each]) * 32 for each in range(3))
LIST, KEYRING = "/v1/status/https-ca", "/v1/operator/keyring"


def ca(*secrets):
    return HttpsCA(Keyring(secrets))


def lists(*secrets):
    def answer(asked):
        return msgspec.json.encode(ca(*secrets).listed(asked.target.partition("nonce=")[2])).decode(), 200

    return answer


def with_token(server):
    return [each.target for each in server.asked if "the-token" in str(each.headers)]


@pytest.fixture
def old_ca(tmp_path):
    (tmp_path / "cas").mkdir()
    (file := tmp_path / "cas/old.pem").write_text(ca(OLD).pems[0])
    return file


@pytest.fixture
def context():
    return ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)


def use_certificate(context, secret, directory):
    cert, key = ca(secret).issue(["127.0.0.1"], datetime.now(UTC), SystemEntropy())
    (file := directory / "auto.pem").write_text(cert + key.reveal())
    context.load_cert_chain(file)


@pytest.fixture
def serving(tmp_path, context):
    @contextmanager
    def start(secret, answer):
        """Serve with a certificate from the CA of ``secret``."""
        use_certificate(context, secret, tmp_path)
        with scripted_server(context) as server:
            server.computed[LIST] = answer
            yield server

    return start


def status(address, *flags):
    return main(["operator", "keyring", "status", f"-http-addr=https://{address}", "-token=the-token", *flags], {})


@pytest.mark.parametrize("secrets", [(OLD, NEW), (NEW, OLD)], ids=["verified by TLS", "verified by the list"])
@pytest.mark.parametrize("is_directory", [False, True])
def test_the_ca_of_a_listed_secret_is_enough(serving, old_ca, secrets, is_directory):
    with serving(secrets[0], lists(*secrets)) as server:
        assert status(server.address, f"-ca-path={old_ca.parent}" if is_directory else f"-ca-file={old_ca}") == 0

    assert with_token(server) == [KEYRING]


@pytest.mark.parametrize("has_file", [True, False])
def test_a_server_cannot_vouch_for_itself(serving, old_ca, has_file, capsys):
    with serving(FOREIGN, lists(FOREIGN)) as server:
        assert status(server.address, *[f"-ca-file={old_ca}"] * has_file) == 1

    assert "x509: " in capsys.readouterr().err
    assert with_token(server) == []


def test_a_client_with_only_a_company_ca_never_asks_for_the_list(serving, context, tmp_path):
    """A server with a company's certificate lists the CA of its secret, too. A thief of that secret must gain no trust."""
    company = WebCA(tmp_path)
    pair = company.issue("server")

    with serving(OLD, lists(OLD)) as server:
        assert status(server.address, f"-ca-file={company.file}") == 1
        assert server.asked == []
        context.load_cert_chain(pair.cert, pair.key)
        assert status(server.address, f"-ca-file={company.file}") == 0

    assert [each.target for each in server.asked] == [KEYRING]


@pytest.mark.parametrize(
    "answer", [("", 404), ("<html>", 200), ('{"Certificates": ["text"]}', 200), ('{"Certificates": [1]}', 200)]
)
def test_a_verified_server_needs_no_list(serving, old_ca, answer):
    with serving(OLD, lambda _: answer) as server:
        assert status(server.address, f"-ca-file={old_ca}") == 0


def test_without_a_ca_file_no_list_is_requested(serving):
    with serving(OLD, lists(OLD)) as server:
        command = ["operator", "keyring", "status", f"-http-addr=https://{server.address}"]
        assert main(command, {"CONSUL_HTTP_SSL_VERIFY": "false"}) == 0

    assert [each.target for each in server.asked] == [KEYRING]


@pytest.mark.parametrize(("is_company", "path"), [(True, KEYRING), (False, LIST)])
def test_a_stopped_server_gives_the_released_error(old_ca, tmp_path, is_company, path, capsys):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        assert status(address, f"-ca-file={WebCA(tmp_path).file if is_company else old_ca}") == 1

    error = capsys.readouterr().err
    assert f'"https://{address}{path}": dial tcp' in error
    assert error.startswith("Error reading the keyring") == is_company


def test_the_next_connection_may_reach_a_server_that_has_had_round_2(serving, context, old_ca, tmp_path):
    """A load balancer has one address for all servers."""

    def then_another_server(asked):
        use_certificate(context, NEW, tmp_path)
        return lists(OLD, NEW)(asked)

    with serving(OLD, then_another_server) as server:
        assert status(server.address, f"-ca-file={old_ca}") == 0

    assert with_token(server) == [KEYRING]


def test_a_missing_client_certificate_gives_the_released_error(serving, old_ca, tmp_path, capsys):
    with serving(OLD, lists(OLD)) as server:
        assert status(server.address, f"-ca-file={old_ca}", f"-client-cert={tmp_path}/missing.pem") == 1

    assert capsys.readouterr().err.startswith("cannot set up TLS: ")
