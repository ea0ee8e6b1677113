"""A client takes CAs only from a server that has the key of one that it knows."""

from dataclasses import replace
from email.message import Message

import msgspec
import pytest

from caserver.client import Answer, ClientError, ClientSettings, ConnectionFailed, Secret, UnexpectedResponse
from caserver.client.authorities import Authorities
from caserver.pki.ca_list import fingerprint, signed_list
from caserver.server.keys.https_ca import HttpsCA
from caserver.server.keys.keyring import Keyring
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.client.authorities import FOREIGN, NEW, OLD, cas

SETTINGS = ClientSettings("https://ca1:8501")


def server(answer):
    """Return a call that is answered with the result of ``answer`` for the nonce."""
    return lambda *_, query: Answer(Message(), msgspec.json.encode(answer(query["nonce"])))


def honest(*secrets):
    return server(lambda nonce: HttpsCA(Keyring(secrets)).listed(nonce))


def failing(status):
    def call(*arguments, **options):
        raise UnexpectedResponse(status, "no")

    return call


@pytest.mark.parametrize(("known", "secrets"), [([OLD], [OLD, NEW]), ([OLD], [NEW, OLD]), ([NEW, OLD], [NEW])])
def test_one_known_ca_is_enough_to_learn_the_present_ones(known, secrets):
    joining = Authorities(fingerprints=[*map(fingerprint, cas(*known))])

    assert Authorities(cas(*known)).of_server(SETTINGS, honest(*secrets)) == cas(*secrets)
    assert joining.of_server(SETTINGS, honest(*secrets)) == cas(*secrets)


@pytest.mark.parametrize(
    "call",
    [
        honest(OLD),
        server(lambda _: HttpsCA(Keyring([OLD, NEW])).listed("recorded while both secrets were listed")),
        server(lambda nonce: signed_list(cas(OLD, NEW), Keyring([OLD, OLD]).https_ca_keys, nonce)),
        server(
            lambda nonce: {
                "Certificates": cas(NEW, OLD),
                "Signatures": HttpsCA(Keyring([NEW])).listed(nonce).signatures * 2,
            }
        ),
        server(lambda _: {"Certificates": cas(NEW), "Signatures": []}),
        server(lambda _: {"Certificates": ["text"], "Signatures": [""]}),
        server(lambda _: []),
    ],
    ids=["alone", "replayed", "borrowed certificate", "extended list", "unsigned", "no certificate", "no list"],
)
def test_a_replaced_secret_never_brings_its_ca_back(call):
    with pytest.raises(ClientError, match="has another CA than this host knows"):
        Authorities(cas(NEW)).of_server(SETTINGS, call)


def test_the_question_carries_no_secret():
    settings = ClientSettings("https://me:word@ca1:8501", token=Secret("token"), http_auth=Secret("me:word"))
    sent = []

    def call(client, *arguments, **options):
        sent.append(client._settings)
        return honest(OLD)(client, *arguments, **options)

    Authorities(cas(OLD)).of_server(settings, call)

    assert sent == [ClientSettings("ca1:8501", https=True, verify=False)]


def test_a_ca_file_of_the_cluster_is_followed_but_does_not_replace_a_fingerprint(tmp_path):
    settings = replace(SETTINGS, ca_file=tmp_path / "ca.pem")
    settings.ca_file.write_text(cas(OLD)[0])

    assert Authorities().of_server(settings, honest(NEW, OLD)) == cas(NEW, OLD)
    assert Authorities().of_server(settings, honest(FOREIGN)) == ()  # TLS decides by the file
    with pytest.raises(ClientError, match="another CA than the join string names"):
        Authorities(fingerprints=[fingerprint(cas(NEW)[0])]).of_server(settings, honest(OLD))


def test_an_old_file_does_not_replace_the_learned_ca_but_a_changed_file_does(tmp_path):
    settings, authorities = replace(SETTINGS, ca_file=tmp_path / "ca.pem"), Authorities()
    settings.ca_file.write_text(cas(OLD)[0])
    for secrets in ([NEW, OLD], [NEW], [OLD]):
        authorities.pems = authorities.of_server(settings, honest(*secrets))
    assert authorities.pems == Authorities(cas(NEW)).of_server(settings, honest(OLD)) == cas(NEW)

    settings.ca_file.write_text(cas(FOREIGN)[0])

    assert authorities.of_server(settings, honest(NEW)) == ()


def test_other_clients_ask_nothing(tmp_path):
    assert Authorities().of_server(replace(SETTINGS, ca_file=WebCA(tmp_path).file), call=None) == ()
    assert Authorities().of_server(SETTINGS, call=None) == ()
    assert Authorities(cas(OLD)).of_server(ClientSettings("http://ca1"), call=None) == cas(OLD)


@pytest.mark.parametrize("status", [403, 503])
def test_a_server_without_an_answer_changes_nothing(status):
    assert Authorities(cas(OLD)).of_server(SETTINGS, failing(status)) == cas(OLD)
    with pytest.raises(ClientError, match=str(status)):
        Authorities(fingerprints=["00"]).of_server(SETTINGS, failing(status))


@pytest.mark.parametrize(("secrets", "outdated"), [([NEW], True), ([NEW, OLD], False), ([], False)])
def test_the_roots_show_a_restart_with_other_secrets(secrets, outdated):
    headers = Message()
    if secrets:
        headers["X-Caserver-Https-Ca"] = ",".join(HttpsCA(Keyring(secrets)).fingerprints)

    assert Authorities(cas(NEW, OLD)).is_outdated(Answer(headers, b"")) == outdated
    assert not Authorities().is_outdated(Answer(headers, b""))


def test_the_answer_to_an_earlier_question_does_not_bring_a_replaced_ca_back():
    authorities, answers = Authorities(cas(OLD)), []

    def recording(*arguments, **options):
        answers.append(honest(NEW, OLD)(*arguments, **options))
        return answers[-1]

    for call in (recording, honest(NEW)):
        authorities.pems = authorities.of_server(SETTINGS, call)

    for client in (authorities, Authorities(cas(NEW))):  # the second one has restarted
        with pytest.raises(ClientError, match="has another CA than this host knows"):
            client.of_server(SETTINGS, lambda *_, **__: answers[0])


def test_a_directory_of_cas_decides_like_a_file(tmp_path):
    (tmp_path / "ca.pem").write_text(cas(OLD)[0])

    assert Authorities().of_server(replace(SETTINGS, ca_path=tmp_path), honest(FOREIGN)) == ()


def test_a_client_that_has_joined_keeps_its_cas_if_a_server_does_not_answer():
    authorities = Authorities(fingerprints=[fingerprint(cas(OLD)[0])])
    authorities.pems = authorities.of_server(SETTINGS, honest(NEW, OLD))

    assert authorities.of_server(SETTINGS, failing(503)) == cas(NEW, OLD)


def test_a_failed_connection_is_reported_without_the_nonce():
    def call(_client, method, path, query):
        raise ConnectionFailed(f"{method} {path}?nonce={query['nonce']}: refused")

    with pytest.raises(ConnectionFailed, match=r"^GET /v1/status/https-ca: refused$"):
        Authorities(cas(OLD)).of_server(SETTINGS, call)
