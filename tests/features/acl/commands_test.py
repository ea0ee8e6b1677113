from __future__ import annotations

import io
import json
from pathlib import Path
from typing import Any

import pytest

from tests.testkit.cli.scripted_answers import Session
from tests.testkit.doubles.scripted import scripted_server

ACCESSOR = "b6b856da-5193-4e78-845a-7d61ca8371ba"
POLICY = "c01a1f82-44be-41b0-a686-685fb6e0f485"
TOKEN = {
    "AccessorID": ACCESSOR,
    "SecretID": "00a3d4e5-0000-4000-8000-000000000001",
    "Description": "web",
    "Policies": [{"ID": POLICY, "Name": "web"}],
    "ServiceIdentities": [{"ServiceName": "db"}, {"ServiceName": "api", "Datacenters": ["dc1", "dc2"]}],
    "Local": False,
    "ExpirationTime": "2026-11-23T12:25:49Z",
    "CreateTime": "2026-11-23T11:25:49Z",
    "Hash": "q80=",
    "CreateIndex": 5,
    "ModifyIndex": 6,
}
PRETTY_TOKEN = f"""AccessorID:       {ACCESSOR}
SecretID:         00a3d4e5-0000-4000-8000-000000000001
Description:      web
Local:            false
Create Time:      2026-11-23 11:25:49 +0000 UTC
Expiration Time:  2026-11-23 12:25:49 +0000 UTC
Policies:
   {POLICY} - web
Service Identities:
   db (Datacenters: all)
   api (Datacenters: dc1, dc2)

"""
POLICY_DOCUMENT = {
    "ID": POLICY,
    "Name": "web",
    "Description": "",
    "Rules": 'service "web" { policy = "write" }',
    "Hash": "q80=",
    "CreateIndex": 3,
    "ModifyIndex": 4,
}
PRETTY_POLICY = f"""ID:           {POLICY}
Name:         web
Description:  
Datacenters:  
Rules:
service "web" {{ policy = "write" }}
"""  # noqa: W291 - Consul's layout


@pytest.fixture
def session(capsys: pytest.CaptureFixture[str]) -> Any:
    with scripted_server() as server:
        yield Session(server, capsys)


def test_bootstrap_prints_the_token_in_consuls_layout(session: Session) -> None:
    assert session.run("bootstrap", answers=(TOKEN,)) == 0
    assert session.out == PRETTY_TOKEN
    assert session.targets == ["PUT /v1/acl/bootstrap"]


def test_a_refused_bootstrap_has_consuls_text_and_names_file_and_leader(session: Session) -> None:
    session.server.answers_in_turn("Permission denied: ACL bootstrap no longer allowed (reset index: 13)", status=403)
    session.server.answers('"10.0.0.2:8300"')

    assert session.run("bootstrap") == 1
    assert session.err == (
        "Failed ACL bootstrapping: Unexpected response code: 403 "
        "(Permission denied: ACL bootstrap no longer allowed (reset index: 13))\n"
        "If the management token is lost, write 13 into the file acl-bootstrap-reset in the data_dir of the leader "
        "(10.0.0.2:8300), and repeat the command.\n"
        "The lost token stays valid until you delete it: caserver help lost-token\n"
    )


def test_acls_are_enabled_with_a_default_policy_and_disabled(session: Session) -> None:
    assert session.run("enable", "-default-policy=deny", answers=({"Enabled": True, "DefaultPolicy": "deny"},)) == 0
    assert session.out == "ACLs are enabled on all servers, default policy deny\n"
    assert session.sent() == {"Enabled": True, "DefaultPolicy": "deny"}
    assert session.run("disable", answers=({"Enabled": False, "DefaultPolicy": "deny"},)) == 0
    assert session.out == "ACLs are disabled on all servers\n"
    assert session.sent() == {"Enabled": False}
    assert session.targets == ["PUT /v1/acl/mode"] * 2


def test_create_token_sends_policies_and_service_identities(session: Session) -> None:
    code = session.run(
        "token",
        "create",
        "-description=web",
        "-policy-name=web",
        f"-policy-id={POLICY}",
        "-service-identity=db",
        "-service-identity=api:dc1,dc2",
        "-expires-ttl=1h",
        "-token=secret",
        answers=(TOKEN,),
    )

    assert (code, session.out) == (0, PRETTY_TOKEN)
    assert session.sent() == {
        "AccessorID": "",
        "SecretID": "",
        "Description": "web",
        "Local": False,
        "Policies": [{"Name": "web"}, {"ID": POLICY}],
        "ServiceIdentities": [{"ServiceName": "db"}, {"ServiceName": "api", "Datacenters": ["dc1", "dc2"]}],
        "ExpirationTTL": "1h",
    }
    assert session.server.asked[0].headers["X-Consul-Token"] == "secret"


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (("token", "create"), "Cannot create a token without specifying -policy-name"),
        (("token", "create", "-policy-id="), "Error resolving policy ID : the policy ID is empty"),
        (("token", "delete", "-id="), "Must specify the -id parameter"),
        (("policy", "delete", "-id="), "Must specify either the -id or -name parameters"),
        (("token", "read"), "Must specify the -id parameter"),
        (("token", "delete"), "Must specify the -id parameter"),
        (("token", "update"), "Cannot update a token without specifying the -id parameter"),
        (("token", "clone"), "Cannot clone a token without specifying the -id parameter"),
        (("token", "create", "-service-identity=x:"), "Malformed -service-identity argument"),
        (("policy", "create"), "Missing require '-name' flag"),
        (("policy", "create", "-name=x", "-rules=@/nowhere"), "Error loading rules: Failed to read file:"),
        (("policy", "read"), "Must specify either the -id or -name parameters"),
        (("policy", "delete"), "Must specify either the -id or -name parameters"),
        (("token", "list", "-format=xml"), 'invalid value "xml" for -format'),
    ],
)
def test_missing_flags_are_reported_without_a_request(session: Session, words: tuple[str, ...], text: str) -> None:
    assert session.run(*words) == 1
    assert session.err.startswith(text)
    assert session.targets == []


def test_a_unique_prefix_of_an_id_is_enough(session: Session) -> None:
    session.run("token", "read", "-id=b6b8", answers=([{"AccessorID": ACCESSOR}, {"AccessorID": "x"}], TOKEN))

    assert session.out == PRETTY_TOKEN
    assert session.targets == ["GET /v1/acl/tokens", f"GET /v1/acl/token/{ACCESSOR}"]


@pytest.mark.parametrize(
    ("known", "text"),
    [
        ([], "Error determining token ID: No such token ID with prefix: b6"),
        (["b6-1", "b6-2"], "Error determining token ID: Partial token ID is not unique"),
    ],
)
def test_unknown_and_ambiguous_prefixes_are_refused(session: Session, known: list[str], text: str) -> None:
    assert session.run("token", "delete", "-id=b6", answers=([{"AccessorID": each} for each in known],)) == 1
    assert session.err == text + "\n"


def test_update_token_keeps_fields_without_a_flag(session: Session) -> None:
    current = {**TOKEN, "SecretID": "<hidden>"}

    session.run("token", "update", f"-id={ACCESSOR}", "-append-policy-name=more", answers=(current, TOKEN))

    assert session.out == "Token updated successfully.\n" + PRETTY_TOKEN
    assert session.sent()["Policies"] == [*TOKEN["Policies"], {"Name": "more"}]  # type: ignore[misc]
    assert session.sent()["ServiceIdentities"] == TOKEN["ServiceIdentities"]
    assert session.sent()["Description"] == "web"


def test_update_token_replaces_fields_with_a_flag(session: Session) -> None:
    session.run(
        "token",
        "update",
        f"-accessor-id={ACCESSOR}",
        "-policy-name=other",
        "-service-identity=x",
        "-description=new",
        answers=(TOKEN, TOKEN),
    )

    assert session.sent()["Policies"] == [{"Name": "other"}]
    assert session.sent()["ServiceIdentities"] == [{"ServiceName": "x"}]
    assert session.sent()["Description"] == "new"


def test_tokens_can_be_cloned_and_deleted(session: Session) -> None:
    session.run("token", "clone", f"-id={ACCESSOR}", "-description=copy", answers=(TOKEN,))
    assert session.out == "Token cloned successfully.\n" + PRETTY_TOKEN
    assert session.sent() == {"Description": "copy"}

    session.run("token", "delete", f"-id={ACCESSOR}", answers=(True,))
    assert session.out == f'Token "{ACCESSOR}" deleted successfully\n'
    assert session.targets == [
        f"PUT /v1/acl/token/{ACCESSOR}/clone",
        f"GET /v1/acl/token/{ACCESSOR}",
        f"DELETE /v1/acl/token/{ACCESSOR}",
    ]


def test_tokens_are_listed_without_secrets(session: Session) -> None:
    stub = {key: value for key, value in TOKEN.items() if key != "SecretID"}

    session.run("token", "list", "-meta", answers=([stub, stub],))

    assert session.out.count("AccessorID:") == 2
    assert "SecretID" not in session.out
    assert "Hash:             abcd\nCreate Index:     5\nModify Index:     6\n" in session.out


def test_self_reads_the_token_of_the_request_as_json(session: Session) -> None:
    session.run("token", "read", "-self", "-format=json", answers=(TOKEN,), environ={"CONSUL_HTTP_TOKEN": "mine"})

    assert json.loads(session.out) == TOKEN
    assert session.targets == ["GET /v1/acl/token/self"]
    assert session.server.asked[0].headers["X-Consul-Token"] == "mine"


def test_the_token_may_come_from_a_file(session: Session, tmp_path: Path) -> None:
    file = tmp_path / "token"
    file.write_text("from-file\n")

    session.run("policy", "list", f"-token-file={file}", answers=([],))

    assert session.server.asked[0].headers["X-Consul-Token"] == "from-file"


def test_rules_come_from_a_file_or_standard_input(
    session: Session, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "web.hcl"
    file.write_text('operator = "read"\n')

    session.run("policy", "create", "-name=web", f"-rules=@{file}", answers=(POLICY_DOCUMENT,))
    assert session.out == PRETTY_POLICY
    assert session.sent() == {"Name": "web", "Description": "", "Rules": 'operator = "read"\n', "Datacenters": None}

    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b'acl = "read"')))
    session.run("policy", "create", "-name=web", "-rules=-", "-valid-datacenter=dc1", answers=(POLICY_DOCUMENT,))
    assert session.sent(-2) == {"Name": "web", "Description": "", "Rules": 'acl = "read"', "Datacenters": ["dc1"]}


def test_a_policy_can_be_read_by_name(session: Session) -> None:
    listed = [{"ID": "x", "Name": "other"}, {"ID": POLICY, "Name": "web"}]

    session.run("policy", "read", "-name=web", "-meta", answers=(listed, POLICY_DOCUMENT))

    assert session.targets == ["GET /v1/acl/policies", f"GET /v1/acl/policy/{POLICY}"]
    assert "Hash:         abcd\nCreate Index: 3\nModify Index: 4\n" in session.out
    assert session.run("policy", "read", "-name=nobody", answers=(listed,)) == 1
    assert session.err == "Error determining policy ID: No such policy with name nobody\n"


def test_update_policy_merges_unless_no_merge_is_set(session: Session) -> None:
    session.run("policy", "update", f"-id={POLICY}", "-description=new", answers=(POLICY_DOCUMENT, POLICY_DOCUMENT))
    assert session.out == "Policy updated successfully\n" + PRETTY_POLICY
    assert session.sent() == {
        "ID": POLICY,
        "Name": "web",
        "Description": "new",
        "Rules": POLICY_DOCUMENT["Rules"],
        "Datacenters": None,
    }

    session.run("policy", "update", f"-id={POLICY}", "-name=n", "-no-merge", answers=(POLICY_DOCUMENT,))
    assert session.sent() == {"ID": POLICY, "Name": "n", "Description": None, "Rules": None, "Datacenters": None}


def test_policies_can_be_listed_and_deleted(session: Session) -> None:
    session.run("policy", "list", answers=([{**POLICY_DOCUMENT, "Datacenters": ["dc1"]}],))
    assert session.out == f"web:\n   ID:           {POLICY}\n   Description:  \n   Datacenters:  dc1\n"

    session.run("policy", "delete", f"-id={POLICY}", answers=(True,))
    assert session.out == f'Policy "{POLICY}" deleted successfully\n'


creating = pytest.mark.parametrize("words", [("bootstrap",), ("token", "create", "-policy-name=web")])


@creating
@pytest.mark.parametrize("layout", ["pretty", "json"])
def test_out_gets_the_secret_and_the_output_does_not(session, tmp_path, words, layout):
    file = tmp_path / "token"
    file.write_text("former")

    assert session.run(*words, f"-out={file}", f"-format={layout}", answers=(TOKEN,)) == 0
    assert (file.read_text(), file.stat().st_mode & 0o777) == (f"{TOKEN['SecretID']}\n", 0o600)
    assert ACCESSOR in session.out
    assert TOKEN["SecretID"] not in session.out + session.err


@creating
def test_a_refusal_leaves_the_out_file_as_it_was(session, tmp_path, words):
    file = tmp_path / "token"
    file.write_text("former")
    session.server.answers("Permission denied", 403)

    assert session.run(*words, f"-out={file}") == 1
    assert (file.read_text(), list(tmp_path.iterdir())) == ("former", [file])


@creating
@pytest.mark.parametrize("name", ["missing/token", "folder", "link", ""])
def test_no_token_is_created_for_an_out_file_that_cannot_be_written(session, tmp_path, words, name):
    (tmp_path / "folder").mkdir()
    (tmp_path / "link").symlink_to(tmp_path / "elsewhere")

    assert session.run(*words, f"-out={name and tmp_path / name}", answers=(TOKEN,)) == 1
    assert f'Cannot write -out="{name and tmp_path / name}"' in session.err
    assert session.targets == []


def test_the_secret_is_printed_if_the_out_file_fails_after_the_request(session, tmp_path):
    class TakingTheName(list):
        def append(self, _):
            (tmp_path / "token").mkdir()

    session.server.asked = TakingTheName()

    assert session.run("bootstrap", f"-out={tmp_path / 'token'}", answers=(TOKEN,)) == 1
    assert session.out == PRETTY_TOKEN
    assert "Is a directory. Copy the secret from the output" in session.err
