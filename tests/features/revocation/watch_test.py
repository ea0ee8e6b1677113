"""``revoke`` at cluster level 5, with scripted answers: what it sends, when it ends, and what it claims."""

import io
import json
import shlex
from contextlib import redirect_stdout

import pytest

from caserver.cli import main
from caserver.cli.ca.holder_wait import STALLED_AFTER
from tests.testkit.cli import older_revocations
from tests.testkit.cli.led_revocations import DONE, OPEN, Watched, blocked_by, group
from tests.testkit.cli.older_revocations import failure, queries
from tests.testkit.processes.cluster import free_ports

older_server = older_revocations.server


def holder(name, reason, **more):
    words = {"Reason": reason, "Problem": f"problem {reason}", "Remedy": f"remedy {reason}"}
    return {
        "Service": "web",
        "Holder": f"host {name}",
        "DueAt": None,
        "LastContact": None,
        "IsSkippable": False,
        **words,
        **more,
    }


AWAY = holder("off", "Away", Presence="away", AwaySince="2027-01-01T10:00:00Z", IsSkippable=True)
FAILING = holder("typo", "CommandFailed", Presence="connected", IsFailing=True)


@pytest.fixture
def server(older_server):
    older_server.headers["X-Caserver-Level"] = "5"
    older_server.answers(json.dumps(DONE))
    return older_server


def revoke(server, *flags):
    return main(["revoke", *flags], {"CASERVER_HTTP_ADDR": server.address})


def test_the_command_writes_once_and_survives_a_lost_leader():
    watched = Watched(OPEN, failure(0), failure(500), OPEN | {"Step": "withdraw"}, DONE)

    assert watched.sent == [{"host": "a", "finish": "true"}]
    assert watched.text == "Removed the root aa from the trust bundle."


def test_the_command_survives_servers_that_fail_during_its_write():
    watched = Watched(failure(0), OPEN, DONE)

    assert (watched.sent, watched.report["RootIDs"]) == ([{"host": "a", "finish": "true"}] * 2, [])


def test_the_command_does_not_wait_for_an_address_that_has_never_answered(capsys):
    assert main(["revoke", "-host=a"], {"CASERVER_HTTP_ADDR": f"127.0.0.1:{free_ports(1)[0]}"}) == 1
    assert "When a server answers, repeat the command" in capsys.readouterr().err


def test_force_is_sent_with_each_look_and_keeps_the_unknown_holders():
    removed = DONE | {"Steps": ["Remove the root aa from the trust bundle."]}
    watched = Watched(*[OPEN | {"Unknown": "lost"}] * 100, removed, force=True)

    assert watched.sent[1:] == [{"force": "true", "step": "withdraw"}] * 100
    assert (watched.report["Unknown"], watched.text.count("Removed the root")) == ("lost", 1)


def test_a_blocked_command_names_each_blocker_once_and_gives_up():
    watched = Watched(OPEN | blocked_by(AWAY), OPEN | blocked_by(FAILING, AWAY | holder("off", "Silent")))

    assert (watched.report["RootIDs"], sum(watched.pauses)) == (["aa"], STALLED_AFTER)
    assert (watched.text.count("host off"), watched.text.count("host typo")) == (1, 1)


def test_a_command_succeeds_if_the_end_comes_while_it_gives_up():
    watched = Watched(OPEN | {"Undelivered": ["b.example"]}, DONE)

    assert (watched.sent[-1], watched.report["RootIDs"]) == ({"blocked": "true"}, [])


def test_a_named_wait_is_never_a_stall():
    waiting = OPEN | {"Waits": [{"Cause": "Settle", "Seconds": 600, "Text": "programs load their files"}]}
    watched = Watched(*[waiting] * 600, DONE)

    assert watched.report["RootIDs"] == []
    assert watched.text.count("600 s: programs load their files.") == 1


def test_a_planned_restart_is_never_a_stall():
    assert Watched(*[OPEN | {"HoldersBehind": 1, "DueSeconds": 600}] * 600, DONE).report["RootIDs"] == []


def test_a_failed_step_of_the_leader_is_named_once():
    assert Watched(OPEN, OPEN | {"Fault": "the HSM is down"}).text.count("the HSM is down") == 1


def test_a_hold_by_somebody_else_ends_the_command(server, capsys):
    server.answers_in_turn(json.dumps(OPEN), json.dumps(OPEN | {"OnHold": True}))

    assert revoke(server, "-host=a", "-stale") == 1
    assert "on hold. To let the leader go on, run:\n  caserver revoke -continue\n" in capsys.readouterr().out
    assert server.asked[-1].target == "/v1/connect/ca/revocation"


def test_force_does_not_pass_a_hold():
    assert Watched(OPEN, failure(409), OPEN | {"OnHold": True}, force=True).report["OnHold"]


@pytest.mark.slow
def test_a_repeated_attempt_does_not_skip_anew(server):
    server.answers_in_turn("outcome unknown", status=500)

    assert revoke(server, "-continue", "-skip-away", "-settle=10m") == 0
    assert queries(server) == ["finish=true&settle=600s&skip-away=true"] * 2
    assert len({asked.headers["Idempotency-Key"] for asked in server.asked[1:]}) == 1


@pytest.mark.parametrize("force", [False, True])
def test_ctrl_c_says_that_the_revocation_continues(server, capsys, force):
    class Interrupted(io.StringIO):
        def write(self, _):
            raise KeyboardInterrupt

    server.answers(json.dumps(OPEN | {"Steps": ["Delete it."]}))
    with redirect_stdout(Interrupted()):
        assert revoke(server, "-host=a", *["-force"] * force) == 130

    shown = capsys.readouterr().err
    assert "The revocation continues" in shown
    assert shown.endswith("  caserver revoke -hold\n")
    assert ("-force is not stored" in shown) == force


@pytest.mark.parametrize(
    ("blockers", "flags"),
    [([], []), ([AWAY], ["-skip-away"]), ([FAILING], []), ([FAILING, AWAY], ["-skip-away"])],
)
def test_a_plan_offers_only_the_line_that_gets_past_offline_holders(server, capsys, blockers, flags):
    server.answers(json.dumps(OPEN | blocked_by(*blockers)))

    assert revoke(server, "-host=it's $mine", "-dry-run", "-settle=1m", "-token=secret") == 0

    lines = [shlex.split(line) for line in capsys.readouterr().out.splitlines() if line.startswith("  caserver")]
    assert lines == [["caserver", "revoke", "-host=it's $mine", "-settle=1m", flag] for flag in flags]


def test_failing_holders_come_first_and_vanished_ones_share_a_line(server, capsys):
    earlier = {"CutOff": group(holder("old", "Away"))}
    server.answers(json.dumps(DONE | blocked_by(AWAY, AWAY | {"Service": "db"}, FAILING, vanished=150) | earlier))

    assert revoke(server, "-continue", "-force") == 0

    shown = capsys.readouterr().out
    assert shown.index("host typo") < shown.index("host off") < shown.index("150 holders on vanished machines")
    assert (shown.count("remedy CommandFailed"), " more\n" in shown) == (1, False)


@pytest.mark.parametrize(
    ("left", "named"),
    [
        ({"Gone": 3}, "2 checked, 3 dismissed or shut down."),
        ({"Unverified": group(holder("plain", "Delivered"))}, "host plain"),
        ({"CutOff": group(AWAY)}, "may still trust the old root"),
        (
            {"Skipped": group(AWAY), "Behind": [AWAY | {"IsSkipped": True}], "HoldersBehind": 1},
            "But the skipped holders",
        ),
    ],
)
def test_the_result_claims_only_what_was_verified(server, capsys, left, named):
    server.answers(json.dumps(DONE | left))

    assert revoke(server, "-continue") == 0

    shown = capsys.readouterr().out
    assert (named in shown, "are cut off" in shown) == (True, False)
    assert ("Services refuse the stolen leaves." in shown) == ("Gone" in left)


@pytest.mark.parametrize("unverified", [[], [holder("plain", "Delivered")]], ids=["verified", "only delivered"])
def test_the_result_names_a_program_without_a_check(server, capsys, unverified):
    server.answers(json.dumps(DONE | {"Unverified": group(*unverified)}))

    assert revoke(server, "-continue") == 0

    shown = capsys.readouterr().out
    assert ("the old root is gone in web on host plain." in shown) == bool(unverified)


def test_the_leader_learns_that_the_operator_was_asked_for_the_last_file():
    partner = holder("eu", "PartnerFile")
    waiting = OPEN | {"Step": "withdraw", "Undelivered": ["eu"], "Behind": [partner], "HoldersBehind": 1}

    assert Watched(waiting).sent[1:] == [{"finish": "true"}, {"blocked": "true"}]
