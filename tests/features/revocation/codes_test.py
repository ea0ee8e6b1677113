"""``revoke``, ``rotate`` and ``roots withdraw`` decide by the codes of an answer, whatever its sentences say."""

import json

import pytest

from caserver.cli import main
from caserver.cli.ca.command_lines import Retry
from caserver.cli.ca.revoke_narrator import Narrator
from tests.testkit.cli.led_revocations import DONE, OPEN, Watched, group
from tests.testkit.doubles.scripted import scripted_server

HOST = "12345678-1234-1234-1234-123456789012"
ROOT = ":".join(["ab"] * 20)


def coded(code, **values):
    return {"Code": code, "Values": values}


@pytest.fixture
def server():
    with scripted_server() as found:
        found.computed["/v1/connect/ca/roots"] = lambda _: ("{}", 200)
        found.headers["X-Caserver-Level"] = "5"
        yield found


@pytest.fixture
def run(server, capsys):
    def running(words, answer):
        server.answers(json.dumps(answer))
        assert main(words.split(), {"CASERVER_HTTP_ADDR": server.address}) == 0
        return "".join(capsys.readouterr())

    return running


@pytest.mark.parametrize(
    ("step", "line"),
    [
        (coded("DeleteStolen", kind="host", id=HOST, name="a"), f"Deleted the host a ({HOST})."),
        (coded("DeleteStolen", kind="token", id=HOST, name=""), f"Deleted the token {HOST}."),
        (
            coded("ReplaceRoot", root=ROOT, seconds=0),
            "Replaced the root ab:ab:ab:ab. Holders get new leaves within 0 s.",
        ),
        (
            coded("DistrustRoot", root=ROOT, seconds=None, replaces_jwt_keys=True),
            "Distrusted the root ab:ab:ab:ab, and erased its key. Replaced the keys of JWT-SVIDs.",
        ),
        (
            coded("BarSubject", subject="Build. Delete it", methods=["ci"], tokens=0),
            "Blocked all JWTs of Build. Delete it at ci, until `caserver readmit`.",
        ),
        (coded("OfALaterRelease"), "Done: nonsense"),
    ],
)
def test_a_step_is_worded_from_its_values(run, step, line):
    assert run("revoke -continue", DONE | {"Steps": ["nonsense"], "StepCodes": [step]}).splitlines()[0] == line


def test_a_repeated_command_finds_the_deleted_host_by_the_beginning_of_its_id(server, run):
    server.computed["/v1/acl/hosts"] = lambda _: ("[]", 200)
    stolen = {"Stolen": ["nonsense"], "StolenCodes": [coded("Stolen", kind="host", id=HOST, name="a")]}

    assert "Revoked: host a." in run("revoke -host=12345678", DONE | stolen)
    assert f"host={HOST}" in server.asked[-1].target


def test_the_result_has_the_warnings_of_all_answers_with_their_codes():
    first = OPEN | {"Warnings": ["one"], "WarningCodes": [coded("ConnectionsStayOpen")]}
    last = DONE | {"Warnings": ["two"], "WarningCodes": [coded("RootsReadAtStart")]}

    report = Watched(first, last).report

    assert report["Warnings"] == ["one", "two"]
    assert report["WarningCodes"] == first["WarningCodes"] + last["WarningCodes"]


def test_a_warning_that_only_the_first_answer_has_is_printed_before_the_wait():
    codes = [coded("JoinTokenStays", id="7"), coded("ConnectionsStayOpen")]
    first = OPEN | {"Warnings": ["the join token stays", "connections stay"], "WarningCodes": codes}

    assert Watched(first, OPEN, DONE).text.startswith("Warning: the join token stays\nRemoved")


@pytest.mark.parametrize("steps", [[], ["Delete it."]])
def test_a_warning_goes_to_standard_error_if_the_output_breaks(capsys, steps):
    def tell(_line):
        raise BrokenPipeError

    narrator = Narrator(tell, Retry(), force=False)
    first = OPEN | {
        "Warnings": ["it stays"],
        "WarningCodes": [coded("JoinTokenStays", id="7")],
    }

    with pytest.raises(BrokenPipeError), narrator.on_failure(str):
        narrator.note(first | {"Steps": steps})

    assert capsys.readouterr().err.count("Warning: it stays") == 1


def test_a_removal_is_printed_once():
    removed = DONE | {"Steps": ["nonsense"], "StepCodes": [coded("RemoveRoot", root="aa")]}

    assert Watched(OPEN, removed, force=True).text == "Removed the root aa from the trust bundle."


@pytest.mark.parametrize(("code", "last_path"), [("PartnersConfirm", "partners"), ("Other", "revoke")])
def test_a_plan_asks_for_the_partners_only_if_they_confirm(server, run, code, last_path):
    run("revoke -all -dry-run", OPEN | {"Warnings": ["nonsense"], "WarningCodes": [coded(code)]})

    assert server.asked[-1].target.startswith(f"/v1/connect/ca/{last_path}")


def test_a_holder_that_spells_a_command_keeps_its_name(run):
    holder = {"Service": "web", "Holder": "host caserver agent", "Reason": "Delivered"}

    assert "host caserver agent" in run("revoke -continue", DONE | {"Unverified": group(holder)})


def test_advice_for_later_does_not_delay_a_withdrawal(run):
    plan = {"Warnings": ["nonsense"], "WarningCodes": [coded("BackUpAfterwards")]}

    assert run("roots withdraw ab", plan) == "Warning: nonsense\n\nRoot withdrawn!\n"
