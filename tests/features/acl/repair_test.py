"""``acl token replace``, where no interruption loses the only token that works, and ``operator review``."""

from __future__ import annotations

import json

import pytest

from caserver.cli import main
from caserver.server.state.stored.acl import MANAGEMENT_ID
from tests.testkit.doubles.scripted import scripted_server

OLD, NEW = (json.dumps({"AccessorID": name, "SecretID": f"{name}-secret"}) for name in ("old", "new"))
UNKNOWN, DENIED, DELETED = ("ACL not found", 403), ("Permission denied", 403), ("true", 200)


def replace(file, *answers, flags=()):
    """Return the exit code, and each write with its token."""
    with scripted_server() as server:
        server.first = [each if isinstance(each, tuple) else (each, 200) for each in answers]
        server.answers("[]")  # the lists of policies and tokens
        code = main(["acl", "token", "replace", f"-http-addr={server.address}", f"-token-file={file}", *flags], {})
    return code, [(each.target, each.headers["X-Consul-Token"]) for each in server.asked if each.method != "GET"]


def tokens(file):
    return {each.name: each.read_text().strip() for each in file.parent.iterdir()}


@pytest.fixture
def file(tmp_path):
    (tmp_path / "token").write_text("old-secret\n")
    return tmp_path / "token"


def test_the_new_token_deletes_the_old_one_and_takes_its_file(file, capsys):
    writes = [("/v1/acl/token/old/clone", "old-secret"), ("/v1/acl/token/old", "new-secret")]

    assert replace(file, OLD, NEW, DELETED) == (0, writes)
    assert (tokens(file), file.stat().st_mode & 0o777) == ({"token": "new-secret"}, 0o600)
    assert "-secret" not in "".join(capsys.readouterr())


@pytest.mark.parametrize(("old", "writes"), [(OLD, [("/v1/acl/token/old", "new-secret")]), (UNKNOWN, [])])
def test_a_repetition_continues_whether_or_not_the_deletion_took_effect(file, old, writes, capsys):
    assert replace(file, OLD, NEW, ("No cluster leader", 500))[0] == 1
    assert tokens(file) == {"token": "old-secret", "token.next": "new-secret"}

    assert replace(file, old, NEW, *[DELETED] * len(writes)) == (0, writes)
    assert "an earlier run made this token" in capsys.readouterr().err
    assert tokens(file) == {"token": "new-secret"}


@pytest.mark.parametrize(("answers", "says"), [([UNKNOWN], "help lost-token"), ([OLD, DENIED], "Permission denied")])
def test_a_refusal_leaves_the_file_as_it_is(file, answers, says, capsys):
    assert replace(file, *answers)[0] == 1

    assert says in capsys.readouterr().err
    assert tokens(file) == {"token": "old-secret"}


def test_an_unknown_token_at_the_name_of_the_new_one_is_set_aside(file):
    file.with_name("token.next").write_text("of-another-cluster\n")

    assert replace(file, OLD, UNKNOWN, NEW, DELETED)[0] == 0
    assert sorted(tokens(file).values()) == ["new-secret", "of-another-cluster"]


def test_a_token_that_the_thief_makes_meanwhile_is_deleted_too(file):
    def listed(*names):
        tokens = [{"AccessorID": each, "Description": "", "Policies": [{"ID": MANAGEMENT_ID}]} for each in names]
        return "[]", json.dumps(tokens), "[]"  # between two lists of policies

    answers = OLD, NEW, DELETED, *listed("new", "first"), DELETED, *listed("new", "second"), DELETED, *listed("new")

    code, writes = replace(file, *answers, flags=["-delete-others"])

    assert (code, [target for target, _ in writes[2:]]) == (0, ["/v1/acl/token/first", "/v1/acl/token/second"])


def test_an_empty_file_is_named_as_the_fault(file, capsys):
    file.write_text("\n")

    assert replace(file, UNKNOWN) == (1, [])
    assert "it is empty" in capsys.readouterr().err


def test_a_review_goes_on_after_a_refusal_and_never_calls_an_unread_part_empty(capsys):
    with scripted_server() as server:
        server.answers_in_turn("{}")
        server.answers(*DENIED)

        assert main(["operator", "review", f"-http-addr={server.address}", "-since=1h"], {}) == 1

    asked, printed = " ".join(each.target for each in server.asked), capsys.readouterr().out
    for part in ("acl/policies", "acl/hosts", "auth-methods", "binding-rules", "ca/services", "ca/status", "ca/roots"):
        assert part in asked
    assert all("NOT READ" in each for each in printed.splitlines()[:14])
    assert "None" not in printed
