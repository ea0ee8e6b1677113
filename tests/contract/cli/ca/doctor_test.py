"""Output and exit code of ``caserver connect ca doctor``."""

from __future__ import annotations

import json

import pytest

from caserver.cli import main
from caserver.health.cluster import check_production
from tests.testkit.builders import mesh
from tests.testkit.doubles.scripted import scripted_server

NO_ROOTS = json.dumps({"ActiveRootID": "", "TrustDomain": "", "Roots": []})
UNREACHABLE = {"Code": "VaultUnavailable", "Reason": "Vault is sealed\nask its owner\x1b[2J"}


def test_a_refused_token_hides_only_what_it_must(capsys: pytest.CaptureFixture[str]) -> None:
    with scripted_server() as server:  # its time is always the same
        server.answers_in_turn(NO_ROOTS, json.dumps({"Ready": False, "Degraded": [UNREACHABLE]}))
        server.answers("Permission denied", 403)
        code = main(["connect", "ca", "doctor", f"-http-addr={server.address}"], {})

    assert [each.target for each in server.asked] == [
        "/v1/connect/ca/roots?stale=",
        "/v1/status/ready",
        "/v1/operator/autopilot/health",
    ]
    clock, _, *rest = capsys.readouterr().out.splitlines()
    assert clock.startswith("FAIL  clock        the clock of this machine is ")
    assert (code, rest) == (
        1,
        [
            "FAIL  chains       the CA has no active root and signs nothing (broken now)",
            "                   -> wait up to 30 s until the leader has made the first root",
            "FAIL  CA           Error reading /v1/operator/autopilot/health: Unexpected response code: 403 (Permission denied)",
            "                   -> try again, with a token that has operator:read in -token-file",
            "FAIL  this server  VaultUnavailable: Vault is sealed; ask its owner?[2J",
            "                   -> repair Vault, or the network connection to it; nothing else is needed",
        ],
    )


@pytest.mark.parametrize(
    ("flags", "error"),
    [
        (["-key=web.key"], "-key needs -cert or -csr"),
        (["-csr=web.csr", "-tls=web:1"], "check -csr alone"),
        (["-tls=web"], 'cannot connect to "web": use -tls=host:port'),
        (["-tls=web:1", "-cert=web.crt"], "to present a certificate to -tls, give both -cert and -key"),
        (["-cert=/none/web.crt"], "Error reading -cert: open /none/web.crt: no such file or directory"),
    ],
)
def test_wrong_flags(flags: list[str], error: str, capsys: pytest.CaptureFixture[str]) -> None:
    root = {"ID": "aa", "RootCert": "", "IntermediateCerts": None, "SigningKeyID": "", "Active": True}
    with scripted_server() as server:
        server.answers(json.dumps({"TrustDomain": "x.consul", "Roots": [root]}))
        code = main(["connect", "ca", "doctor", f"-http-addr={server.address}", *flags], {})

    out, err = capsys.readouterr()
    assert (code, out, err.splitlines()[0]) == (1, "", error)


def test_an_unknown_token_may_mean_that_the_servers_lost_their_data(capsys):
    with scripted_server() as server:
        server.answers_in_turn(NO_ROOTS, json.dumps({"Ready": True, "Degraded": []}))
        server.answers("ACL not found", 403)
        main(["connect", "ca", "doctor", f"-http-addr={server.address}"], {})

    assert "started empty" in capsys.readouterr().out


FIT = {"NodeName": "ca2", "ACLsEnabled": True, "ACLDefaultPolicy": "deny", "HTTPSAddrs": ["tcp://0.0.0.0:8501"]}


@pytest.mark.parametrize(
    ("own", "status", "line"),
    [
        (FIT, 403, "WARN  production   unknown, because ca2 does not report it: backups"),
        (None, 403, "WARN  production   unknown, because the token lacks agent:read: ACLs, HTTPS, backups"),
        (None, 404, "WARN  production   unknown, because this server does not report it: ACLs, HTTPS, backups"),
    ],
    ids=["earlier release", "no permission", "another failure"],
)
def test_unknown_is_neither_fine_nor_lacking(capsys, own, status, line):
    server_state = {"Leader": True, "SerfStatus": "alive", "Healthy": True, "Voter": True, "LastContact": "0s"}
    health = {"FailureTolerance": 1, "Servers": [{"Name": f"ca{number}", **server_state} for number in (1, 2, 3)]}
    answers = [{"Degraded": []}, health, {"Events": [], "UncheckedServers": []}]
    answers += [
        {"Servers": [], "Level": 2, "Hint": ""},
        {"Keys": []},
        {"Leaves": []},
        *([{"DebugConfig": own}] if own else []),
    ]
    with scripted_server() as server:
        server.answers_in_turn(NO_ROOTS, *map(json.dumps, answers))
        server.answers("Permission denied", status)
        main(["connect", "ca", "doctor", f"-http-addr={server.address}"], {})

    assert [each for each in capsys.readouterr().out.splitlines() if each[6:].startswith("production")] == [line]


def test_a_production_cluster_gets_no_warning():
    (check,) = check_production({"Servers": [{}] * 3}, {**FIT, "Backups": "on"})

    assert (check.result, check.remedy) == ("ACLs deny by default; ca2 has HTTPS and automatic backups", "")


@pytest.mark.parametrize(("status", "lines"), [(404, []), (503, ["WARN  holders      not checked"])])
def test_a_server_that_names_no_holders_does_not_make_them_healthy(capsys, status, lines):
    root = {"ID": "aa", "RootCert": mesh.root("ec-256"), "IntermediateCerts": None, "SigningKeyID": "", "Active": True}
    answers = [{"TrustDomain": "x.consul", "Roots": [root]}, {"Degraded": []}, {"FailureTolerance": 0, "Servers": []}]
    answers += [{"Events": [], "UncheckedServers": []}, {"Servers": [], "Level": 3, "Hint": ""}]
    with scripted_server() as server:
        server.answers_in_turn(*map(json.dumps, answers))
        server.answers("no", status)
        main(["connect", "ca", "doctor", f"-http-addr={server.address}"], {})

    shown = capsys.readouterr().out.splitlines()
    assert [each.target for each in server.asked[-2:]] == ["/v1/connect/ca/holders", "/v1/connect/ca/chains?stale="]
    assert [each.partition(":")[0] for each in shown if each[6:].startswith(("holders", "revocation"))] == lines
