"""A program that uses parts of the command line of a former release gets the results of that release."""

import pytest

from caserver.cli.api import API, CallFailed
from caserver.cli.flags import Parsed
from tests.testkit.doubles.scripted import scripted_server


def test_get_returns_the_document_and_prefers_the_token_file(tmp_path):
    file = tmp_path / "token"
    file.write_text("from-file")
    environ = {"CONSUL_HTTP_TOKEN_FILE": str(file), "CASERVER_HTTP_TOKEN": "other"}
    with scripted_server() as server:
        server.answers("[1]")
        assert API(Parsed({"http-addr": server.address}), environ).get("Error", "/v1/a", dc="b") == [1]

    (asked,) = server.asked
    assert asked.target == "/v1/a?dc=b"
    assert asked.headers["X-Consul-Token"] == "from-file"


@pytest.mark.parametrize(("failure", "start"), [("Error with {a}", "Error with {a}: "), ("", "")])
def test_a_call_fails_with_the_given_text(failure, start):
    with scripted_server() as server:
        server.answers("ACL not found", 403)
        with pytest.raises(CallFailed) as caught:
            API(Parsed({"http-addr": server.address}), {}).call(failure, "GET", "/v1/a")

    assert str(caught.value) == f"{start}Unexpected response code: 403 (ACL not found)"
    assert caught.value.__cause__.status == 403


def test_texts_keep_their_released_form():
    from caserver.cli.acl import go_time
    from caserver.cli.ca.holders import counts

    assert go_time("2026-01-02T03:04:05Z") == "2026-01-02 03:04:05 +0000 UTC"
    assert counts({"Confirmed": 1, "Written": 2, "Unable": 3}) == [
        "Holders: 1 confirmed, 2 only written, 3 unable to report."
    ]
