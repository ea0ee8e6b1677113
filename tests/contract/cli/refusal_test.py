"""A missing first root explains only the refusal of a token, and only at the server that has refused it."""

import json

import pytest

from caserver.cli import main
from tests.testkit.cli.at_leader import shell
from tests.testkit.doubles.scripted import scripted_server

ROOTS, NO_ROOT = "/v1/connect/ca/roots", "no first root yet"


def refusing(server, text, status=403, *, trust_domain=""):
    """Let a server answer only the requests that need no token."""
    server.answers(text, status)
    ready = {"Degraded": [{"Code": "NoLeader", "Reason": "no server has won an election"}]}
    server.computed[ROOTS] = lambda _: (json.dumps({"TrustDomain": trust_domain, "Roots": []}), 200)
    server.computed["/v1/status/ready"] = lambda _: (json.dumps(ready), 503)


def test_a_server_without_a_leader_gives_that_reason(capsys):
    with scripted_server() as server:
        refusing(server, "ACL not found")
        assert main(["hosts"], shell(server.address)) == 1

    assert capsys.readouterr().err.endswith(f"{NO_ROOT}, so it accepts no token\nNo server has won an election\n")


@pytest.mark.parametrize("command", ["hosts", "review"])
@pytest.mark.parametrize("text", ["Access is restricted", "Endpoint is blocked by agent configuration"])
def test_a_refusal_that_is_not_about_the_token_keeps_its_message(command, text, capsys):
    with scripted_server() as server:
        refusing(server, text)
        assert main([command], shell(server.address)) == 1

    errors = capsys.readouterr().err
    assert (text in errors, NO_ROOT in errors) == (True, False), errors


def test_an_empty_server_does_not_explain_the_refusal_of_another_one(capsys):
    with scripted_server() as empty, scripted_server() as member:
        refusing(empty, "No cluster leader", 500)
        refusing(member, "ACL not found", trust_domain="example.test")
        assert main(["hosts"], shell(empty.address, member.address)) == 1

    assert "the servers do not know your token" in capsys.readouterr().err
    assert len(empty.asked) == 1
