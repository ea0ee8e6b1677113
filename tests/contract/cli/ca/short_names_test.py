"""``status``, ``doctor``, ``services``, ``rotate`` and ``revoke`` under their short names, against a scripted server."""

import itertools
import json
import subprocess
import sys
import threading
from contextlib import redirect_stdout
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from caserver.cli import main
from caserver.cli.ca.command_lines import Retry
from caserver.cli.ca.first_election import wait_for_first_election
from caserver.cli.ca.revoke_texts import RevocationPrinter
from caserver.cli.calls.api import API
from caserver.cli.frame.flags import CommandFailed, Parsed
from caserver.cli.printers.output import say
from caserver.cli.wording.printer import Printer, printing_with
from caserver.common.notes import OPEN_CONNECTIONS
from caserver.pki.certificates import key_id, load_certificate
from tests.testkit.builders import mesh
from tests.testkit.cli.older_revocations import DONE
from tests.testkit.doubles.screen import screen
from tests.testkit.processes.cluster import free_ports

CA, READY, HEALTH = "/v1/connect/ca", "/v1/status/ready", "/v1/operator/autopilot/health"
OLD, NEW = ":".join(["aa"] * 20), ":".join(["bb"] * 20)
OPEN = "connections that are open stay open; restart the services that the thief may have called"

FAILING = {"Service": "web", "Holder": "host web-1", "Reason": "WriteFailed", "Problem": "its agent cannot write the files",
           "Remedy": "see: caserver services", "IsFailing": True, "IsAtRisk": False, "IsBehind": False,
           "LastContact": None, "Risk": "", "BreaksAt": None}  # fmt: skip


def after(**span):
    return f"{datetime.now(UTC) + timedelta(**span):%Y-%m-%dT%H:%M:%SZ}"


def degraded(*codes):
    return {"Degraded": [{"Code": each, "Reason": "a reason"} for each in codes]}


def healthy():
    """Return the answers of a healthy cluster, by path."""
    root = {"ID": NEW, "Active": True, "NotAfter": after(days=400, hours=1), "RemovedAt": None}
    servers = [
        {
            "Name": name,
            "Leader": name == "ca1",
            "SerfStatus": "alive",
            "Healthy": True,
            "Voter": True,
            "LastContact": "0s",
        }
        for name in ("ca1", "ca2", "ca3")
    ]
    event = {"Subject": "Root bb", "Action": "To replace the root, run: caserver rotate", "Automatic": False,
             "ActAt": after(days=390, hours=1), "Urgent": False, "Problem": ""}  # fmt: skip
    pem = mesh.root("ec-256", start=datetime.now(UTC) - timedelta(days=1))
    certificate = {"RootCert": pem, "SigningKeyID": key_id(load_certificate(pem)).hex(":"), "IntermediateCerts": None,
                   "NotBefore": after(days=-1)}  # fmt: skip
    return {
        f"{CA}/roots": {"ActiveRootID": NEW, "TrustDomain": mesh.TRUST_DOMAIN, "Roots": [root | certificate]},
        READY: degraded(),
        HEALTH: {"FailureTolerance": 1, "Servers": servers},
        f"{CA}/forecast": {"Events": [event], "UncheckedServers": []},
        "/v1/agent/self": {"DebugConfig": {"ACLsEnabled": True, "HTTPSAddrs": ["a"]}},
        "/v1/acl/hosts/status": {"Joined": 1000, "Shared": 0, "MissingSinceRestore": 0, "Silent": 0},
        f"{CA}/holders": {"Confirmed": 2, "Written": 0, "Unable": 0, "HoldersBehind": 0, "Failing": 0, "AtRisk": 0,
                          "Moving": 0, "ReissueSeconds": 0, "Holders": [], "Unattended": [], "Unknown": "",
                          "Revocation": None},
        f"{CA}/status": {"Node": "ca1", "Leader": "ca1", "Services": 2, "DeniedServices": [], "Rotation": None,
                         "Roots": [root],
                         "Backups": {"Enabled": True, "LastAt": None}},
    }  # fmt: skip


class Server:
    """Answers by path. An answer is a document, a pair of status and text, or a list of these to give in turn."""

    def __init__(self, address, answers, capsys):
        self.address, self.answers, self._capsys = address, answers, capsys

    def run(self, *words):
        code = main(words, {"CASERVER_HTTP_ADDR": self.address})
        return code, self._capsys.readouterr().out


@pytest.fixture
def server(capsys):
    answers = healthy()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            found = answers.get(self.path.partition("?")[0], (404, ""))
            if isinstance(found, list):
                found = found.pop(0) if found[1:] else found[0]
            status, text = found if isinstance(found, tuple) else (200, json.dumps(found))
            self.send_response(status)
            for name, value in {"Content-Length": len(text), "X-Consul-Index": 7, "X-Caserver-Backups": "on"}.items():
                self.send_header(name, str(value))
            self.end_headers()
            self.wfile.write(text.encode())

        do_PUT = do_GET  # noqa: N815 - http.server looks for this name

        def date_time_string(self):
            return answers.get("Date") or super().date_time_string()

        def log_message(self, *_):
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as http:
        thread = threading.Thread(target=http.serve_forever, kwargs={"poll_interval": 0.005})
        thread.start()
        yield Server(f"127.0.0.1:{http.server_address[1]}", answers, capsys)
        http.shutdown()
        thread.join()


def test_status_begins_with_the_verdict_and_ends_with_the_next_step(server):
    assert server.run("status") == (
        0,
        """\
Healthy: no problem found.

Servers     3 of 3 connected, leader ca1; 1 may fail
Root CA     bb:bb:bb:bb, expires in 1y 35d
Services    2 with a valid leaf
Hosts       1000 joined
Partners    none
Backups     automatic; ca1 has no backup yet

Next: nothing to do for 1y 25d. Then, to replace the root, run: caserver rotate
""",
    )


@pytest.mark.quick(cases=4)
@pytest.mark.parametrize(
    ("path", "answer", "verdict", "code"),
    [
        (READY, degraded("NoLeader"), "problem", 1),
        (READY, degraded("CallerAtLimit"), "warning", 0),
        (HEALTH, (403, "Permission denied"), "unknown", 2),
        (HEALTH, (500, "No cluster leader"), "unknown", 2),
        ("/v1/acl/hosts/status", (403, "Permission denied"), "unknown", 2),
        ("/v1/acl/hosts/status", (401, "ACL support disabled"), "healthy", 0),
        (f"{CA}/holders", (404, ""), "unknown", 2),
        (f"{CA}/forecast", {"Events": [], "UncheckedServers": ["ca3"]}, "unknown", 2),
        (f"{CA}/partners", (500, "broken"), "unknown", 2),
        (
            "/v1/operator/upgrade",
            {"Level": 3, "Hint": "", "Servers": [{"Name": "ca2", "Release": "0.3.0", "MaxLevel": 3}]},
            "unknown",
            2,
        ),
    ],
)
def test_status_is_healthy_only_if_it_could_check_everything(server, path, answer, verdict, code):
    server.answers[path] = answer
    exit_code, text = server.run("status", "-format=json")

    assert (json.loads(text)["Verdict"], exit_code) == (verdict, code)
    assert server.run("status")[1].startswith("Healthy") == (verdict == "healthy")


def test_status_checks_the_chains_itself_if_the_server_is_too_old(server):
    server.answers[f"{CA}/roots"]["Roots"][0]["SigningKeyID"] = "00"
    code, text = server.run("status")

    assert (code, server.run("doctor")[0]) == (1, 1)
    assert "FAIL  chains: " in text


def test_status_checks_the_chains_after_a_rotation(server):
    (active,) = roots = server.answers[f"{CA}/roots"]["Roots"]
    roots.append(active | {"ID": OLD, "Active": False})
    active["SigningKeyID"] = "00"

    assert "FAIL  chains: " in server.run("status")[1]


def test_status_names_the_cause_of_a_missing_root_before_the_chains(server):
    server.answers[f"{CA}/roots"] = {"ActiveRootID": "", "TrustDomain": "", "Roots": []}
    server.answers[READY] = degraded("CATrouble")

    found = json.loads(server.run("status", "-format=json")[1])

    assert [each["Name"] for each in found["Checks"]] == ["this server", "chains"]
    assert "follow the other problems" not in found["Next"]


def test_status_checks_the_clock_of_this_machine(server):
    server.answers["Date"] = format_datetime(datetime.now(UTC) + timedelta(hours=1), usegmt=True)

    assert "FAIL  clock: " in server.run("status")[1]


def test_status_fits_on_one_screen_with_many_problems_and_roots(server):
    status = server.answers[f"{CA}/status"]
    status["Roots"] += [{"ID": OLD, "Active": False, "RemovedAt": after(days=3)}] * 7
    status |= {"Rotation": {"Moved": 1, "Services": 900, "Unknown": "x"}, "CSRWaits": True}
    server.answers[f"{CA}/partners"] = {"Partners": [{"TrustDomain": "p" * 60}] * 50}
    holders = [FAILING | {"Holder": f"\x1b[2J\n{'long ' * 200}", "Remedy": "repair " * 200}] * 100
    server.answers[f"{CA}/holders"] |= {"Failing": 1000, "Holders": holders}
    lines = server.run("status")[1].splitlines()

    assert lines[0] == "Not healthy: 101 problems."
    assert len(lines) < 24
    assert all(len(each) <= 100 and each.isprintable() for each in lines)
    assert any(each.endswith("more; `caserver doctor` explains them") for each in lines)


def test_the_next_step_names_the_command_of_the_reason(server):
    reason = "services still accept stolen leaves; run: caserver revoke -continue"
    server.answers[READY] = {"Degraded": [{"Code": "RevocationUnfinished", "Reason": reason}]}

    assert server.run("status")[1].endswith("Next: run `caserver revoke -continue`, unless it is still running\n")
    server.answers[f"{CA}/holders"] |= {"Failing": 1, "Holders": [FAILING]}
    assert server.run("status")[1].endswith("Next: see: caserver services\n")


@pytest.mark.parametrize(
    "repair",
    [
        "run: caserver rotate undo; then repeat the change",
        "write a configuration; then run: caserver config replace -config-file=FILE",
    ],
)
def test_the_next_step_does_not_reduce_several_steps_to_one_command(server, repair):
    server.answers[READY] = {"Degraded": [{"Code": "RotatedInFuture", "Reason": f"too early; {repair}"}]}

    assert server.run("status")[1].endswith("caserver help health\n")


def test_watching_redraws_a_terminal_and_tells_a_pipe_each_change_once(server):
    status = server.answers[f"{CA}/status"]
    answers = [status, status, status | {"Services": 3}, (403, "Permission denied")]
    server.answers[f"{CA}/status"] = [*answers]
    lines = server.run("status", "-watch")[1].splitlines()
    server.answers[f"{CA}/status"] = [*answers]
    with screen(columns=50) as terminal, redirect_stdout(terminal.stream):
        server.run("status", "-watch")

    assert [each[21:] for each in lines] == [
        f"Healthy: no problem found. leader ca1; no rotation, services: {count}" for count in (2, 3)
    ]
    assert terminal.seen.count("Healthy") == 1
    assert "3 with a valid leaf" in terminal.seen
    assert max(map(len, terminal.seen.splitlines())) <= 50


@pytest.mark.slow
def test_status_does_not_load_the_certificate_library(server):
    server.answers[f"{CA}/chains"] = {"Result": "fine", "Remedy": "", "FailsAt": None, "IsWarning": False}
    code = "import sys; from caserver.cli import main; main(sys.argv[1:], {}); print(*sys.modules, file=sys.stderr)"
    words = [sys.executable, "-c", code, "status", f"-http-addr={server.address}"]
    done = subprocess.run(words, capture_output=True, text=True, check=True)

    assert done.stdout.startswith("Healthy")
    assert not {"cryptography", "asyncio", "structlog"}.intersection(done.stderr.split())


def test_only_the_short_doctor_has_colour_and_a_verdict(server):
    with screen() as short, redirect_stdout(short.stream):
        server.run("doctor")
    with screen() as released, redirect_stdout(released.stream):
        server.run("connect", "ca", "doctor")

    assert short.written.startswith("\x1b[32mOK\x1b[0m    clock ")
    key_exchange = "OK    key exchange unknown, because this server does not report it\n"
    assert short.seen == f"{released.written}{key_exchange}\nAll checks have passed.\n"


def waited(address, pauses):
    with printing_with(Printer({})):
        wait_for_first_election(API(Parsed({"http-addr": address}), {}), pauses.append, lambda: sum(pauses))
    return sum(pauses)


def test_doctor_waits_for_the_first_leader_and_then_for_its_token(server, capsys):
    answers = server.answers
    answers[f"{CA}/roots"] = [{"Roots": []}, {"Roots": []}, answers[f"{CA}/roots"]]
    answers[READY] = [degraded("NoLeader", "NotFounded"), degraded("CANotInitialized"), degraded()]
    answers[HEALTH] = [(403, "ACL not found"), answers[HEALTH]]
    answers[f"{CA}/forecast"] = [{"UncheckedServers": ["ca3"]}, answers[f"{CA}/forecast"]]

    assert waited(server.address, []) == 1
    assert capsys.readouterr().err.splitlines() == [
        "Waiting up to 30 s for the new cluster to elect its first leader.",
        "Waiting up to 3 s for the new cluster to accept its token.",
        "Waiting up to 30 s for the new cluster to elect its first leader.",
    ]


@pytest.mark.parametrize(
    ("age", "codes", "seconds"), [(5, ["NoLeader"], 0), (60, ["NoLeader"], 0), (60, [], 0), (5, [], 3)]
)
def test_doctor_waits_neither_for_a_lost_leader_nor_long_for_a_wrong_token(server, age, codes, seconds):
    server.answers[f"{CA}/roots"]["Roots"][0]["NotBefore"] = after(minutes=-age)
    server.answers |= {READY: degraded(*codes), HEALTH: (403, "ACL not found")}

    assert waited(server.address, []) == seconds


def test_doctor_waits_briefly_for_a_listener():
    with pytest.raises(CommandFailed):
        waited(f"127.0.0.1:{free_ports(1)[0]}", pauses := [])

    assert sum(pauses) == 5


def test_doctor_counts_the_time_of_slow_looks():
    """A server that refuses connections may be listed beside others that cost a timeout at each look."""
    api, pauses = API(Parsed({"http-addr": f"127.0.0.1:{free_ports(1)[0]}"}), {}), []

    with pytest.raises(CommandFailed):
        wait_for_first_election(api, pauses.append, itertools.count(step=10).__next__)

    assert pauses == []


def test_services_has_one_line_for_each_service(server):
    leaf = {"Leaves": 2, "RootID": NEW, "ExpiresAt": after(days=2, minutes=30), "HoldersUnknown": False, "Failing": 0}
    behind = {"HoldersBehind": 3, "Behind": [{"Holder": "host db-1", "Reason": "Silent"}]}
    leaves = [leaf | {"Service": "api"}, leaf | behind | {"Service": "db"}, leaf | {"Service": "web", "Failing": 1}]
    server.answers[f"{CA}/leaves"] = {"Matched": 3, "Total": 3, "Truncated": False, "Leaves": leaves}
    server.answers[f"{CA}/leaves"]["Problems"] = [FAILING]

    assert server.run("services")[1].splitlines()[:4] == [
        "Service  Leaves  Root         Expires in  State",
        "api      2       bb:bb:bb:bb  2d 0h       current",
        "db       2       bb:bb:bb:bb  2d 0h       offline on host db-1 and 2 more",
        "web      2       bb:bb:bb:bb  2d 0h       failing on host web-1",
    ]


@pytest.mark.parametrize("problems", [[], [FAILING]])
def test_services_advises_doctor_only_if_a_holder_has_a_problem(server, problems):
    leaf = {"Service": "web", "Leaves": 1, "RootID": NEW, "ExpiresAt": after(days=1), "HoldersUnknown": False}
    leaves = [leaf | {"Failing": len(problems)}]
    server.answers[f"{CA}/leaves"] = {"Matched": 1, "Total": 1, "Truncated": False, "Leaves": leaves}
    server.answers[f"{CA}/leaves"]["Problems"] = problems

    last = server.run("services")[1].splitlines()[-1]

    assert last.startswith("To see what is wrong and what to do, run: caserver doctor") == bool(problems)


@pytest.mark.parametrize("members", [{}, {"Failing": 0, "HoldersUnknown": True}])
def test_a_service_is_not_ok_if_its_holders_are_unknown(server, members):
    leaf = {"Service": "web", "Leaves": 1, "RootID": NEW, "ExpiresAt": after(days=1), **members}
    server.answers[f"{CA}/leaves"] = {"Matched": 1, "Total": 1, "Truncated": False, "Leaves": [leaf]}

    assert server.run("services")[1].splitlines()[1].endswith("  unknown")


def test_distrust_says_that_the_stolen_root_must_be_withdrawn(server):
    rotation = {"FromRootID": OLD, "ToRootID": NEW, "Leaves": 0, "ReissueSeconds": 30, "OldRootRemovedAt": None}
    plan = {"Rotation": rotation, "Effects": [], "Changes": [], "Reason": "theft"}
    server.answers[f"{CA}/distrust"] = plan | {"Warnings": [f"run: caserver roots withdraw {OLD}"]}

    assert f"Warning: run: caserver roots withdraw {OLD}\n" in server.run("roots", "distrust")[1]


def test_rotate_prints_its_warnings_once_before_the_result(server):
    rotation = {"FromRootID": OLD, "ToRootID": NEW, "Leaves": 2, "ReissueSeconds": 30, "OldRootRemovedAt": "2027-01-10"}
    rotation["CrossSigned"] = True
    server.answers[f"{CA}/rotate"] = {"Rotation": rotation, "Effects": [], "Warnings": ["tell your partner"]}

    assert server.run("rotate", "-wait") == (
        0,
        """\
Root rotated: aa:aa:aa:aa -> bb:bb:bb:bb
Running services get new leaves within 30 s.
The old root stays trusted until 2027-01-10.
Warning: tell your partner
Holders: 2 current.
Finished: all holders have the new root.
""",
    )


@pytest.mark.parametrize(
    ("changes", "is_sure"),
    [
        ({}, True),
        ({"Unchecked": 2}, False),
        ({"Unchecked": 2, "Written": 2}, False),
        ({"Written": 2}, False),
        ({"Unable": 1}, False),
        ({"Unchecked": 2, "Unable": 1}, False),
        ({"Unknown": "x"}, False),
    ],
)
def test_revoke_claims_only_what_holders_have_confirmed(server, changes, is_sure):
    report = {"Steps": [f"Distrust the root {OLD}, and erase its key."], "Warnings": ["act now", OPEN]}
    server.answers[f"{CA}/revoke"] = DONE | report | {"Confirmed": 2, "Written": 0, "Unable": 0} | changes
    code, text = server.run("revoke", "-host=web-1")
    before, _, result = text.partition("Revoked: host web-1.")

    assert code == 0
    assert before.startswith("Distrusted the root aa:aa:aa:aa, and erased its key.\n")
    assert f"\nWarning: act now\nWarning: {OPEN_CONNECTIONS}\n" in before
    assert (result == " Services refuse the stolen leaves.\n", result.count("\n")) == (is_sure, 1)
    assert ("No check has seen" in before, text.count("TLS sessions"), text.count("ticket keys")) == (
        "Unchecked" in changes,
        1,
        1,
    )


@pytest.mark.parametrize("flags", [[], ["-dry-run"]])
def test_both_spellings_of_revoke_add_tls_sessions_to_the_warning(server, flags):
    server.answers[f"{CA}/revoke"] = DONE | {"Warnings": [OPEN]}

    assert OPEN_CONNECTIONS in server.run("revoke", "-host=web-1", *flags)[1]
    assert OPEN_CONNECTIONS in server.run("connect", "ca", "revoke", "-host=web-1", *flags)[1]


@pytest.mark.parametrize(
    ("changes", "headline"),
    [
        ({}, "\x1b[32mRevoked"),
        ({"Unknown": "x"}, "\x1b[33mRevoked"),
        ({"HoldersBehind": 1, "Behind": [FAILING], "RootIDs": [OLD]}, "\x1b[31mNot finished"),
    ],
)
def test_only_a_complete_revocation_is_green(changes, headline):
    with screen() as terminal, redirect_stdout(terminal.stream), printing_with(Printer({})):
        say(RevocationPrinter().result(DONE | changes, Retry()))

    assert headline in terminal.written


def test_an_unfinished_revocation_exits_with_1(server):
    behind = {"HoldersBehind": 1, "Behind": [FAILING], "Undelivered": ["eu.example.org"]}
    server.answers[f"{CA}/revoke"] = DONE | behind | {"RootIDs": [OLD]}
    code, text = server.run("revoke", "-continue")

    assert (code, "Not finished: services still accept the stolen leaves." in text) == (1, True)


def test_a_revocation_that_fails_still_prints_its_warnings(server, capsys):
    first = DONE | {"RootIDs": [OLD], "MayWithdraw": True, "Warnings": [OPEN]}
    server.answers[f"{CA}/revoke"] = [first, (403, "Permission denied")]

    assert main(["revoke", "-host=web-1", "-settle=0s", f"-http-addr={server.address}"], {}) == 1
    assert f"Warning: {OPEN_CONNECTIONS}" in capsys.readouterr().err


def test_the_csr_is_available_as_json(server):
    server.answers[f"{CA}/csr"] = {"CSR": "text"}

    assert json.loads(server.run("roots", "csr", "-format=json")[1]) == {"CSR": "text"}


def test_revoke_alone_explains_its_forms(capsys):
    assert main(["revoke"], {}) == 1
    assert [each.split()[0] for each in capsys.readouterr().err.splitlines() if each.startswith("  ")] == [
        "-host",
        "-service",
        "-accessor-id",
    ]
