"""``caserver connect ca`` update, plan and rotate against a scripted server: requests and output."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from caserver.cli import main
from tests.testkit.doubles.scripted import Scripted, scripted_server

PLAN: dict[str, Any] = {
    "Effect": "store",
    "Reason": "",
    "Faults": [],
    "Warnings": [],
    "Steps": ["Store the settings."],
    "Effects": ["Leaves live 24h from their next renewal on."],
    "Changes": [
        {"Key": "LeafCertTTL", "From": "72h", "To": "24h", "Omitted": False},
        {"Key": "CSRMaxPerSecond", "From": "10", "To": "50", "Omitted": True},
        {"Key": "Token", "From": "<redacted>", "To": "<redacted>", "Omitted": False},
    ],
    "ModifyIndex": 41,
    "Permissions": ['path "x" {}'],
    "Rotation": None,
}
ROTATION = {
    "FromRootID": "90:d2",
    "ToRootID": "",
    "CrossSigned": True,
    "ChainCertificates": 2,
    "ChainBytes": 1100,
    "Leaves": 2000,
    "ReissueSeconds": 40,
    "OldRootRemovedAt": "2026-12-23T07:46:00Z",
}
ROTATED = {**PLAN, "Effect": "rotate", "Reason": "a new one was requested", "Changes": [], "Effects": []}


@pytest.fixture
def server() -> Iterator[Scripted]:
    with scripted_server() as script:
        yield script


def run(server: Scripted, *words: str) -> int:
    return main(["connect", "ca", *words, f"-http-addr={server.address}"], {})


LOGIN = {"type": "approle", "Params": {"role_id": "ca", "secret_id": "<redacted>"}}


@pytest.mark.parametrize(
    ("words", "body"),
    [
        (["provider=pkcs11", "KeyLabel=2026"], {"Provider": "pkcs11", "Config": {"KeyLabel": "2026"}}),
        (
            ["-force-without-cross-signing", "Provider=consul"],
            {"Provider": "consul", "Config": {}, "ForceWithoutCrossSigning": True},
        ),
        (
            ["auth_method.params.secret_id=42", "AuthMethod.Params.role_id=", "AuthMethod.MountPath=x"],
            {"Config": {"auth_method": {"type": "approle", "Params": {"secret_id": "42"}, "MountPath": "x"}}},
        ),
        (["Provider=other", "AuthMethod.Type=jwt"], {"Provider": "other", "Config": {"AuthMethod": {"Type": "jwt"}}}),
    ],
)
def test_update_changes_the_provider_and_members_of_tables(server, words, body):
    server.answers(json.dumps({"Provider": "vault", "Config": {"AuthMethod": LOGIN}}))

    assert run(server, "update", *words) == 0

    assert json.loads(server.asked[1].body) == body


def test_update_changes_the_configuration_that_it_has_read(
    server: Scripted, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    server.answers(json.dumps(PLAN))
    (tmp_path / "root.crt").write_text("PEM\n")
    settings = ["LeafCertTTL=24h", "CSRMaxPerSecond=2.5", "RootCertTTL=", f"RootCert=@{tmp_path}/root.crt"]

    assert run(server, "update", *settings) == 0

    assert [(each.method, each.target) for each in server.asked] == [
        ("GET", "/v1/connect/ca/configuration"),
        ("PATCH", "/v1/connect/ca/configuration?cas=41"),
    ]
    assert json.loads(server.asked[1].body) == {
        "Config": {"LeafCertTTL": "24h", "CSRMaxPerSecond": 2.5, "RootCertTTL": None, "RootCert": "PEM\n"}
    }
    assert capsys.readouterr().out == (
        "Configuration updated!\n"
        "\n"
        "LeafCertTTL      72h -> 24h\n"
        "CSRMaxPerSecond  10 -> 50 (back to its default)\n"
        "Token            replaced\n"
        "\n"
        "Leaves live 24h from their next renewal on.\n"
        "\n"
        "The root stays.\n"
    )


@pytest.mark.parametrize("words", [["plan"], ["set-config", "-dry-run"]])
def test_a_plan_shows_steps_and_permissions(
    server: Scripted, tmp_path: Path, capsys: pytest.CaptureFixture[str], words: list[str]
) -> None:
    server.answers(json.dumps(PLAN))
    (tmp_path / "ca.json").write_text('{"Provider": "consul"}')

    assert run(server, *words, f"-config-file={tmp_path}/ca.json") == 0

    assert (server.asked[0].method, server.asked[0].target) == ("PUT", "/v1/connect/ca/plan")
    shown = capsys.readouterr().out
    assert shown.startswith("Nothing has changed yet. The plan:\n")
    assert shown.endswith('The root stays.\n\n1. Store the settings.\n\nThe token of Vault needs:\n  path "x" {}\n')


def test_a_refused_plan_lists_the_faults_and_fails(server: Scripted, capsys: pytest.CaptureFixture[str]) -> None:
    server.answers(json.dumps({**PLAN, "Faults": ["Config.LeafCertTTL: too short"]}))

    assert run(server, "update", "-dry-run", "LeafCertTTL=1m") == 1

    assert server.asked[1].target == "/v1/connect/ca/plan?cas=41&patch=true"
    assert capsys.readouterr().out == "This change would be refused:\n\nConfig.LeafCertTTL: too short\n"


def test_rotate_says_which_root_follows_and_when_the_old_one_goes(
    server: Scripted, capsys: pytest.CaptureFixture[str]
) -> None:
    server.answers(json.dumps({**ROTATED, "Rotation": {**ROTATION, "ToRootID": "c5:bc"}, "Warnings": ["weak key"]}))

    assert run(server, "rotate", "-force-without-cross-signing") == 0

    assert server.asked[0].target == "/v1/connect/ca/rotate?without-cross-signing=true"
    assert capsys.readouterr().out == (
        "Root rotated!\n"
        "\n"
        "Root: 90:d2 -> c5:bc\n"
        "Reason: a new one was requested\n"
        "Handshakes: 2 certificates, about 1100 bytes\n"
        "Leaves: 2000, replaced within 40 s\n"
        "The old root is removed after 2026-12-23T07:46:00Z\n"
        "\n"
        "Warning: weak key\n"
    )


def test_a_planned_rotation_has_no_root_yet(server: Scripted, capsys: pytest.CaptureFixture[str]) -> None:
    server.answers(json.dumps({**ROTATED, "Rotation": ROTATION}))

    assert run(server, "rotate", "-dry-run") == 0

    assert server.asked[0].target == "/v1/connect/ca/rotate?plan=true"
    assert "Root: 90:d2 -> a new one\n" in capsys.readouterr().out


@pytest.mark.parametrize("words", [[], ["LeafCertTTL"], ["=24h"]])
def test_update_needs_settings(words: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["connect", "ca", "update", *words], {}) == 1
    assert "Usage: caserver connect ca update" in capsys.readouterr().err
