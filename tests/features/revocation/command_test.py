"""``connect ca revoke`` with older servers: flags, texts, exit codes and outages. ``watch_test`` has cluster level 5."""

import io
import json
import sys
from contextlib import redirect_stdout

import pytest

from caserver.cli import main
from caserver.cli.calls.retries import OUTAGE_MAX
from caserver.cli.frame.flags import CommandFailed
from caserver.cli.printers.progress import shown_on
from tests.testkit.cli import older_revocations
from tests.testkit.cli.narration import stepping
from tests.testkit.cli.older_revocations import DONE, failure, queries

server = older_revocations.server

READY = DONE | {"RootIDs": ["aa"], "MayWithdraw": True}
BEHIND = {
    "HoldersBehind": 3,
    "Behind": [{"Service": "web", "Holder": "host \x1b[2Jweb-2"}],
    "Unknown": "a server is down",
}


def revoke(server, *flags):
    return main(["connect", "ca", "revoke", *flags], {"CONSUL_HTTP_ADDR": server.address})


def run(answers, asked):
    def send(query):
        asked.append(query)
        if isinstance(answer := answers.pop(0), Exception):
            raise answer
        return answer

    return stepping(send, lambda _: None, lambda _: None, force=False, settle=0).finish({"host": "web-1"})


@pytest.mark.parametrize(
    ("flags", "fault"),
    [
        ([], "exactly one"),
        (["-host=a", "-service=b"], "exactly one"),
        (["-host=a", "-host=b"], "only once"),
        (["-all", "-continue"], "exactly one"),
        (["-hold", "-host=a"], "does not go with -host"),
        (["-hold", "-dry-run"], "does not go with -dry-run"),
        (["-skip-away"], "exactly one"),
        (["-host="], "-host is empty"),
        (["-host=a", "-leave-root"], "needs -all"),
        (["-host=a", "-settle=soon"], '"soon" for -settle'),
        (["-host=a", "-settle=2h"], '"2h" for -settle'),
    ],
)
def test_wrong_flags_send_nothing(server, capsys, flags, fault):
    assert revoke(server, *flags) != 0
    assert (fault in capsys.readouterr().err, server.asked) == (True, [])


@pytest.mark.parametrize("words", ["revoke -host=a -skip-away", "revoke -hold", "holders dismiss a"])
def test_a_lower_level_is_refused_before_anything_changes(server, capsys, words):
    assert main(words.split(), {"CONSUL_HTTP_ADDR": server.address}) == 1

    assert "needs cluster level 5, but this cluster has level 4" in capsys.readouterr().err
    assert queries(server) == []


def test_the_level_of_a_server_that_is_cut_off_does_not_count(server, capsys):
    server.computed["/v1/connect/ca/roots"] = lambda asked: (
        ("{}", 200) if "?stale" in asked.target else ("No cluster leader", 500)
    )

    assert main(["holders", "dismiss", "a"], {"CONSUL_HTTP_ADDR": server.address}) == 1

    assert "the server reaches no leader" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("end", "last"),
    [({"Unchecked": 1}, [3]), ({"Unverified": {"Total": 1}}, [3]), ({"Unverified": {"Total": 0}}, []), ({}, [])],
)
def test_unverified_programs_also_get_the_settle_time_after_the_withdrawal(end, last):
    answers = iter([READY | {"Step": "withdraw"}, DONE | end])
    pauses = []

    stepping(lambda _: next(answers), pauses.append, lambda _: None, force=False, settle=3).finish({})

    assert pauses == last


def test_no_rotation_begins_if_the_servers_cannot_skip(server, capsys):
    assert main(["rotate", "-wait", "-skip-away"], {"CONSUL_HTTP_ADDR": server.address}) == 1

    assert ("needs release 0.5.0" in capsys.readouterr().err, queries(server)) == (True, [])


def test_a_plan_is_one_request(server, capsys):
    server.answers(json.dumps(READY | BEHIND | {"Steps": ["Delete it.", "Replace it."], "Warnings": ["mind this"]}))

    assert revoke(server, "-host=web 1", "-dry-run") == 0

    shown = capsys.readouterr().out
    assert queries(server) == ["host=web+1&plan=true"]
    assert all(
        each in shown for each in ("2. Replace it.", "web-2", "and 2 more", "a server is down", "Warning: mind this")
    )
    assert "\x1b" not in shown


@pytest.mark.parametrize("force", [False, True])
def test_the_steps_follow_each_other_and_only_force_sends_force(server, capsys, force):
    server.answers_in_turn(json.dumps(READY | {"Warnings": ["mind this"]}), json.dumps(READY))

    assert revoke(server, "-continue", "-settle=0s", *["-force"] * force) == 0

    assert queries(server) == ["", *(f"{'force=true&' * force}step={each}" for each in ("shorten", "withdraw"))]
    shown = capsys.readouterr().out
    assert ("Revoked: host web-1. Services refuse" in shown, "mind this" in shown) == (True, True)


def test_a_pipe_gets_each_line_before_the_next_request(server):
    requests_so_far = {}

    class Pipe(io.BytesIO):
        def write(self, data):
            requests_so_far[bytes(data)] = len(queries(server))
            return len(data)

    server.answers_in_turn(json.dumps(READY | {"Warnings": ["mind this"]}), json.dumps(READY))
    with redirect_stdout(io.TextIOWrapper(Pipe())):
        assert revoke(server, "-continue", "-settle=0s") == 0

    assert requests_so_far[b"Warning: mind this\n"] == 1


def test_leaves_that_stay_valid_are_not_called_refused(server, capsys):
    server.answers(json.dumps(DONE | {"ValidUntil": "2027-01-02T03:04:05Z"}))

    assert revoke(server, "-service=web") == 0

    shown = capsys.readouterr().out
    assert ("may still work until 2027-01-02T03:04:05Z" in shown, "refuse" in shown) == (True, False)


def test_json_is_alone_in_the_output(server, capsys):
    server.answers(json.dumps(DONE | {"Steps": ["Delete it."]}))

    assert revoke(server, "-all", "-leave-root", "-format=json") == 0

    out, err = capsys.readouterr()
    assert (json.loads(out)["RootIDs"], err, queries(server)) == (
        [],
        "Done: Delete it.\n",
        ["all=true&leave-root=true"],
    )


def test_a_large_fleet_is_counted_less_often_and_the_end_of_its_window_is_not_missed():
    left = [(10000, 40), (7000, 25), (5000, 2), (4000, 0), (900, 0), (10, 0)]
    waiting = [READY | {"MayWithdraw": False, "HoldersBehind": n, "ReissueSeconds": s} for n, s in left]
    answers, pauses = iter([*waiting, READY, READY, DONE]), []

    stepping(lambda _: next(answers), pauses.append, lambda _: None, force=False, settle=0).finish({})

    assert pauses == [10, 8, 2, 5, 1, 1]


def test_a_step_that_needs_no_leaves_is_watched_more_closely():
    waiting = READY | {"MayWithdraw": False, "HoldersBehind": 8000, "Step": "shorten"}
    answers, pauses = iter([waiting, READY, READY, DONE]), []

    stepping(lambda _: next(answers), pauses.append, lambda _: None, force=False, settle=0).finish({})

    assert pauses == [2]


@pytest.mark.parametrize(("confirmed", "pause"), [(4, 0.25), (9999, 2.5)])
def test_the_last_holder_of_a_large_fleet_does_not_cause_a_count_after_each_count(confirmed, pause):
    counts = {"Confirmed": confirmed, "Written": 0, "Unable": 0, "Moving": 1, "HoldersBehind": 1}
    answers, pauses = iter([READY | counts | {"MayWithdraw": False}, READY, READY, DONE]), []

    stepping(lambda _: next(answers), pauses.append, lambda _: None, force=False, settle=0).finish({})

    assert pauses == [pause]


def test_the_progress_counts_holders(capsys):
    waiting = READY | BEHIND | {"MayWithdraw": False, "ReissueSeconds": 12}
    answers = iter([waiting, waiting, READY, READY, DONE])

    with shown_on(sys.stdout):
        stepping(lambda _: next(answers), lambda _: None, print, force=False, settle=0).finish({})

    assert capsys.readouterr().out == "Waiting for 3 holders to get new leaves; others are unknown.\n"


def test_a_revocation_that_began_during_a_long_wait_gets_its_own_waits():
    joined, asked = READY | {"RootIDs": ["bb", "aa"]}, []
    answers = iter([READY, READY, READY, *[joined] * 4, DONE])

    def send(query):
        asked.append(query.get("step"))
        return next(answers)

    stepping(send, lambda _: None, lambda _: None, force=False, settle=60).finish({})

    assert asked == [None, None, "shorten", None, None, "shorten", None, "withdraw"]


def test_each_workload_is_named_once_also_if_it_appears_later():
    def waiting(*commands):
        return READY | {
            "MayWithdraw": False,
            "PodSeconds": 60,
            "PodAdvice": ["Pods:", *(f"  {each}" for each in commands)],
        }

    shop, canary = (f"kubectl -n {each} rollout restart" for each in ("shop", "canary"))
    answers = [
        waiting(f"{shop} deployment/web", f"{canary} deployment/api", "and 2 more; see"),
        waiting(f"{canary} deployment/api deployment/web", "and 1 more; see"),
        waiting(f"{canary} deployment/web", f"{canary} deployment/web  # in prod"),
        waiting(f"{shop} deployment/a deployment/b  # signer: token/1"),
        waiting(f"{shop} deployment/b  # signer: token/1", f"{shop} deployment/b  # signer: token/2"),
        DONE,
    ]
    told = []

    stepping(lambda _: answers.pop(0), lambda _: None, told.append, force=False, settle=0).finish({})

    assert [line.strip() for each in told for line in each.splitlines() if "kubectl" in line] == [
        *(f"{shop} deployment/web", f"{canary} deployment/api"),
        *(f"{canary} deployment/web", f"{canary} deployment/web  # in prod"),
        *(f"{shop} deployment/a deployment/b  # signer: token/1", f"{shop} deployment/b  # signer: token/2"),
    ]


@pytest.mark.parametrize("status", [0, 500])
def test_an_outage_is_waited_for(status):
    asked = []

    assert run([failure(status), READY, failure(0), failure(503), READY, DONE], asked)["RootIDs"] == []
    assert asked == [{"host": "web-1"}] * 2 + [{"step": "shorten"}] * 3 + [{"step": "withdraw"}]


@pytest.mark.parametrize(
    ("answers", "advice"),
    [
        ([READY, failure(403)], "status 403"),
        ([READY, *[failure(500)] * OUTAGE_MAX], "may be unfinished; repeat"),
    ],
)
def test_other_failures_end_the_command(answers, advice):
    with pytest.raises(CommandFailed, match=advice):
        run(list(answers), [])


@pytest.mark.parametrize("settle", [0, 7])
def test_force_after_the_window_still_waits_for_holders_that_keep_moving(settle):
    """As after an outage that has outlasted the window, or at the signing limit."""
    pauses, cut_off = [], []

    def send(query):
        behind = max(0, 20 - int(sum(pauses)) // 2)
        if query.get("step") == "withdraw":
            cut_off.append(behind)
            return DONE
        return READY | {"HoldersBehind": behind, "MayWithdraw": not behind or "force" in query}

    stepping(send, pauses.append, lambda _: None, force=True, settle=settle).finish({})

    assert cut_off == [0]


def test_force_gives_unknown_holders_their_time_because_nobody_sees_them_move():
    pauses = []

    def send(query):
        return DONE if query.get("step") == "withdraw" else READY | {"Unknown": "lost", "MayWithdraw": "force" in query}

    stepping(send, pauses.append, lambda _: None, force=True, settle=0).finish({})

    assert sum(pauses) == 45


@pytest.mark.parametrize(("hosts", "window"), [(100, 30), (10_000, 40), (10_000, 57)])
def test_holders_that_move_within_the_window_cause_only_one_wait(hosts, window):
    pauses = []

    def send(query):
        left = max(0, window - int(sum(pauses)))
        moving = {"HoldersBehind": hosts * left // window, "ReissueSeconds": left, "MayWithdraw": not left}
        return DONE if query.get("step") == "withdraw" else READY | moving

    stepping(send, pauses.append, lambda _: None, force=False, settle=7).finish({})

    assert sum(pauses) == window + 7


def test_an_interruption_loses_no_warning(server, capsys):
    server.answers_in_turn(*[json.dumps(READY | {"Warnings": ["mind \x1b this"]})] * 2)
    server.answers("Permission denied", 403)

    assert revoke(server, "-host=web-1", "-settle=0s") == 1

    shown = "".join(capsys.readouterr())
    assert (shown.count("Warning: mind"), "\x1b" in shown) == (1, False)


@pytest.mark.parametrize("left", [{}, BEHIND, {"Unknown": "lost"}])
def test_holders_that_are_cut_off_are_not_called_safe(server, capsys, left):
    server.answers(json.dumps(DONE | left))

    assert revoke(server, "-continue", "-force") == 0
    assert ("accept the stolen leaves" in capsys.readouterr().out) == bool(left)


@pytest.mark.parametrize("force", [False, True])
def test_a_plan_says_whether_it_cuts_holders_off(server, capsys, force):
    server.answers(json.dumps(READY | BEHIND))

    assert revoke(server, "-continue", "-dry-run", *["-force"] * force) == 0
    assert ("cut off" in capsys.readouterr().out) == force


@pytest.mark.parametrize("other", [{}, {"Written": 1}, {"Unable": 1}])
def test_only_confirmations_prove_that_services_refuse_the_thief(server, capsys, other):
    server.answers(json.dumps(DONE | {"Confirmed": 2, "Written": 0, "Unable": 0} | other))

    assert revoke(server, "-host=web-1") == 0

    assert ("as soon as they have loaded" in capsys.readouterr().out) == bool(other)


@pytest.mark.parametrize("unchecked", [0, 2])
def test_the_result_says_how_many_programs_nobody_has_looked_at(server, capsys, unchecked):
    server.answers(json.dumps(DONE | {"Confirmed": 3, "Unchecked": unchecked, "Written": 0, "Unable": 0}))

    assert revoke(server, "-continue") == 0

    shown = capsys.readouterr().out
    assert ("the old root is gone in 2 holders" in shown) == bool(unchecked)
    assert ("Services refuse the stolen leaves." in shown) == (not unchecked)


def test_the_result_names_both_dangers_of_a_holder_that_is_cut_off(server, capsys):
    server.answers(json.dumps(DONE | BEHIND))

    assert revoke(server, "-continue", "-force") == 0

    shown = capsys.readouterr().out
    assert "may still accept the stolen leaves" in shown
    assert "connections with honest peers may fail" in shown
