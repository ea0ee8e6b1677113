from __future__ import annotations

import json

import pytest

from caserver.cli import main
from tests.testkit.doubles.scripted import scripted_server

SERVERS = [
    {"ID": "634a6034-b543", "Node": "cli", "Address": "127.0.0.1:18581", "Leader": True, "ProtocolVersion": "3", "Voter": True},
    {"ID": "x", "Node": "second", "Address": "127.0.0.1:1", "Leader": False, "ProtocolVersion": "3", "Voter": False},
]  # fmt: skip


def test_list_peers_prints_consuls_table(capsys: pytest.CaptureFixture[str]) -> None:
    with scripted_server() as server:
        server.answers(json.dumps({"Servers": SERVERS, "Index": 0}))

        code = main(["operator", "raft", "list-peers", f"-http-addr={server.address}", "-stale"], {})

    assert (code, capsys.readouterr().out) == (
        0,
        (
            "Node    ID             Address          State     Voter  RaftProtocol\n"
            "cli     634a6034-b543  127.0.0.1:18581  leader    true   3\n"
            "second  x              127.0.0.1:1      follower  false  3\n"
        ),
    )
    assert server.asked[0].target == "/v1/operator/raft/configuration?stale="


def test_list_peers_as_json(capsys: pytest.CaptureFixture[str]) -> None:
    with scripted_server() as server:
        server.answers(json.dumps({"Servers": SERVERS, "Index": 0}))

        main(["operator", "raft", "list-peers", f"-http-addr={server.address}", "-format=json"], {})

    assert json.loads(capsys.readouterr().out)["Servers"] == SERVERS


def test_list_peers_reports_errors_with_consuls_text(capsys: pytest.CaptureFixture[str]) -> None:
    with scripted_server() as server:
        server.answers("No cluster leader", 500)

        code = main(["operator", "raft", "list-peers", f"-http-addr={server.address}"], {})

    assert code == 1
    assert capsys.readouterr().err == (
        "Error getting peers: Failed to retrieve raft configuration: Unexpected response code: 500 (No cluster leader)\n"
        f"Find out why: caserver doctor -http-addr={server.address}\n"
    )


KEYRING = {
    "Nodes": [
        {"Node": "n1", "Announced": True, "Keys": ["bb", "aa"], "Stored": ["aa", "bb"]},
        {"Node": "second", "Announced": False, "Keys": [], "Stored": []},
    ],
    "Keys": [
        {"ID": "bb", "Seals": ["hmac", "root/1"], "Removable": False, "NeededBecause": ["it seals 2 stored secrets"]},
        {"ID": "aa", "Seals": [], "Removable": True, "NeededBecause": []},
    ],
}


def test_keyring_status_shows_holders_and_removable_keys(capsys: pytest.CaptureFixture[str]) -> None:
    with scripted_server() as server:
        server.answers(json.dumps(KEYRING))

        code = main(["operator", "keyring", "status", f"-http-addr={server.address}"], {})

    assert (code, capsys.readouterr().out) == (
        0,
        (
            "Node    Keys (first seals)  Used in data_dir\n"
            "n1      bb, aa              aa, bb\n"
            "second  unknown             -\n"
            "\n"
            "Key  Seals  Removable\n"
            "bb   2      no: it seals 2 stored secrets\n"
            "aa   0      yes\n"
            "No server needs a removable key. Old exports, backups and *.old files may still hold secrets sealed with it. "
            "If that key was stolen, delete them, too.\n"
        ),
    )
    assert server.asked[0].target == "/v1/operator/keyring"


def test_keyring_status_keeps_the_new_key_and_names_hosts_roots_and_the_next_step(capsys):
    hosts = [{"ID": "1", "Name": f"host-{at}", "Services": ["web\x1b[2J"]} for at in range(22)]
    more = {"NewKeys": ["aa"], "HostsBehind": hosts, "OlderRoots": ["12:34"], "NextStep": "Round 2 of 3"}
    with scripted_server() as server:
        server.answers(json.dumps(KEYRING | more))

        assert main(["operator", "keyring", "status", f"-http-addr={server.address}"], {}) == 0

    out = capsys.readouterr().out
    for text in (
        "aa   0      no: it is the new key",
        "host-19 (web",
        "and 2 more",
        "older than the secret: root 12:34",
    ):
        assert text in out
    assert out.endswith("Next: Round 2 of 3\n")
    assert "removable key" not in out
    assert "\x1b" not in out


def test_keyring_status_as_json(capsys: pytest.CaptureFixture[str]) -> None:
    with scripted_server() as server:
        server.answers(json.dumps(KEYRING))

        main(["operator", "keyring", "status", f"-http-addr={server.address}", "-format=json"], {})

    assert json.loads(capsys.readouterr().out) == KEYRING


@pytest.mark.parametrize(("arguments", "target"), [([], ""), (["-id=n2"], "?id=n2"), (["-id", "n2"], "?id=n2")])
def test_transfer_leader_says_success(arguments: list[str], target: str, capsys: pytest.CaptureFixture[str]) -> None:
    with scripted_server() as server:
        server.answers('{"Success":true}')

        code = main(["operator", "raft", "transfer-leader", f"-http-addr={server.address}", *arguments], {})

    assert (code, capsys.readouterr().out) == (0, "Success\n")
    assert (server.asked[0].method, server.asked[0].target) == ("PUT", f"/v1/operator/raft/transfer-leader{target}")


def test_transfer_leader_reports_a_failure(capsys: pytest.CaptureFixture[str]) -> None:
    with scripted_server() as server:
        server.answers("leadership was not handed over: n2 could not take it", 503)

        code = main(["operator", "raft", "transfer-leader", f"-http-addr={server.address}"], {})

    assert code == 1
    assert "Error transferring leadership: Unexpected response code: 503 (leadership was not" in capsys.readouterr().err


AUTOPILOT = {
    "CleanupDeadServers": False,
    "LastContactThreshold": "600ms",
    "MaxTrailingLogs": 250,
    "MinQuorum": 0,
    "ServerStabilizationTime": "0s",
    "RedundancyZoneTag": "",
    "DisableUpgradeMigration": True,
    "UpgradeVersionTag": "",
    "CreateIndex": 1,
}


def test_autopilot_configuration_has_consuls_layout(capsys: pytest.CaptureFixture[str]) -> None:
    with scripted_server() as server:
        server.answers(json.dumps(AUTOPILOT))
        code = main(["operator", "autopilot", "get-config", f"-http-addr={server.address}"], {})

    assert (code, capsys.readouterr().out) == (
        0,
        (
            "CleanupDeadServers = false\nLastContactThreshold = 600ms\nMaxTrailingLogs = 250\nMinQuorum = 0\n"
            'ServerStabilizationTime = 0s\nRedundancyZoneTag = ""\nDisableUpgradeMigration = true\nUpgradeVersionTag = ""\n'
        ),
    )


@pytest.mark.parametrize(("flag", "target"), [("-id=n1", "id=n1"), ("-address=1.2.3.4:5", "address=1.2.3.4%3A5")])
def test_remove_peer_prints_the_answer_of_the_cluster(
    flag: str, target: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with scripted_server() as server:
        server.answers("no\nbut do this", 400)
        code = main(["operator", "raft", "remove-peer", flag, f"-http-addr={server.address}"], {})

    assert code == 1
    assert capsys.readouterr().err == "Error removing peer: Unexpected response code: 400 (no\nbut do this)\n"
    assert (server.asked[-1].method, server.asked[-1].target) == ("DELETE", f"/v1/operator/raft/peer?{target}")


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ([], "Error removing peer: an address or id is required for the peer to remove\n"),
        (["-id=n1", "-address=x"], "Error removing peer: cannot give both an address and id\n"),
    ],
)
def test_remove_peer_needs_one_server(words: list[str], message: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["operator", "raft", "remove-peer", *words], {}) == 1
    assert capsys.readouterr().err == message


def add_peer(server, *words):
    return main(["operator", "raft", "add-peer", "n4", "-address=[::1]:1", f"-http-addr={server.address}", *words], {})


def test_add_peer_shows_new_progress_and_outlasts_an_election(capsys):
    with scripted_server() as server:
        server.answers_in_turn(*['{"Progress": "n4 catches up"}'] * 2, status=202)
        server.answers_in_turn("No cluster leader", status=500)
        server.answers('{"Servers": ["n1", "n2", "n3", "n4"]}')
        assert add_peer(server, "-datacenter=dc1") == 0

    out, err = capsys.readouterr()
    assert [each.target for each in server.asked] == [
        "/v1/operator/raft/peer?address=%5B%3A%3A1%5D%3A1&dc=dc1&id=n4"
    ] * 4
    assert out.startswith('Added peer "n4". The servers are n1, n2, n3, n4.\nMake the `peer` blocks ')
    assert err.splitlines() == [
        "n4 catches up",
        "Unexpected response code: 500 (No cluster leader)",
        "Warning: 4 servers tolerate no more failures than 3; use 3 or 5",
    ]


@pytest.mark.parametrize(
    ("body", "status", "message"),
    [
        (
            '{"Progress": "n4 is not connected"}',
            202,
            "not confirmed after 0 s: n4 is not connected\nCorrect that, and repeat",
        ),
        ("no majority", 409, "Error adding peer: Unexpected response code: 409 (no majority)\n"),
        ("method PUT not allowed", 405, "Upgrade every server, then run `caserver upgrade finish -http-addr="),
    ],
)
def test_add_peer_ends_with_the_reason(body, status, message, capsys):
    with scripted_server() as server:
        server.answers(body, status)
        assert add_peer(server, "-timeout=0" if status == 202 else "-timeout=1h") == 1

    assert (len(server.asked), message in capsys.readouterr().err) == (1, True)


def test_add_peer_says_at_once_what_a_server_that_is_not_connected_needs(capsys):
    with scripted_server() as server:
        server.answers_in_turn('{"Progress": "n4 is not connected: connection refused"}', status=202)
        server.answers('{"Servers": ["n1", "n2", "n4"]}')
        assert add_peer(server) == 0

    assert (
        "refused\nStart n4, and check -address and the firewall. This command waits for 10m" in capsys.readouterr().err
    )


def test_add_peer_does_not_wait_for_an_agent_that_never_answered(capsys):
    with scripted_server() as server:
        pass
    assert add_peer(server) == 1
    assert "connection refused" in capsys.readouterr().err


@pytest.mark.parametrize(
    "words", [[], ["n4"], ["-address=a"], ["n4", "n5", "-address=a"], ["n4", "-address=a", "-timeout=9"]]
)
def test_add_peer_refuses_wrong_arguments(words, capsys):
    assert main(["operator", "raft", "add-peer", *words], {}) == 1
    assert "Usage: caserver operator raft add-peer" in capsys.readouterr().err


def test_remove_peer_at_a_former_release_says_to_finish_the_upgrade(capsys):
    with scripted_server() as server:
        server.answers("a running cluster cannot remove servers: its servers are the peer blocks", 400)
        assert main(["operator", "raft", "remove-peer", "-id=n1", f"-http-addr={server.address}"], {}) == 1

    assert capsys.readouterr().err.endswith(f"then run `caserver upgrade finish -http-addr={server.address}`\n")


@pytest.mark.parametrize("flag", ["-id=n1", "-address=10.0.0.1:8300", "-address=10.0.0.1"])
@pytest.mark.parametrize(
    ("voters", "start"),
    [("123", "Warning: only n2 and n3 are left"), ("12", "Warning: only n2 is left"), ("1234", ""), ("23", "")],
)
def test_a_removal_warns_if_the_cluster_then_survives_no_failure(flag, voters, start, capsys):
    servers = [{"Node": f"n{each}", "Address": f"10.0.0.{each}:8300", "Voter": each in voters} for each in "12345"]
    with scripted_server() as server:
        server.answers(json.dumps({"Servers": servers}))
        assert main(["cluster", "remove", flag, f"-http-addr={server.address}"], {}) == 0

    out, err = capsys.readouterr()
    assert (out.startswith("Removed peer with "), err.partition(",")[0]) == (True, start)
