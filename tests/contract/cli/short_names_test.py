"""The lists, results and errors of the short names."""

from __future__ import annotations

import asyncio
import json
import os
import shlex
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import redirect_stderr, redirect_stdout
from glob import glob
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from caserver.cli import main
from caserver.cli.frame.failures import Action, Phrase, worded
from caserver.client import Client, ClientError, ClientSettings, UnexpectedResponse
from caserver.server.keys.https_ca import HttpsCA
from caserver.server.keys.keyring import Keyring
from tests.testkit.api.acl_world import MASTER, UNKNOWN, guarded, made_token, put
from tests.testkit.api.world import World
from tests.testkit.cli.scripted_answers import EARLIER, LATER, NOW, Capture, answered, host
from tests.testkit.doubles.screen import screen
from tests.testkit.doubles.scripted import scripted_server
from tests.testkit.spellings import with_short_names
from tests.testkit.waiting import HANG_LIMIT

HOSTILE = "acl host list\x1b[2J\nforged " + "x" * 150
SHOWN = r"acl host list\u001b[2J\nforged"


async def run(world: World, capsys: Capture, line: str, *, token: str = MASTER, code: int = 0) -> tuple[str, str]:
    environ = {"CASERVER_HTTP_ADDR": "{}:{}".format(*world.server.addresses[0]), "CASERVER_HTTP_TOKEN": token}
    capsys.readouterr()
    with capture_logs():  # the server of this process would log to standard output
        found = await asyncio.to_thread(main, shlex.split(line), environ)
    out, err = capsys.readouterr()
    assert found == code, err
    return out, err


def test_hosts_are_sorted_by_failure_and_name_and_have_their_state_in_a_word(capsys: Capture) -> None:
    moving = {"Service": "web", "Problem": "it moves", "IsFailing": False}
    failing = {"Service": "web", "Problem": "it fails", "IsFailing": True}
    hosts = [
        host("1", "", Joined=False, LastProofTime=None, ExpirationTime=LATER),
        host("2", "web-10", LastProofTime=EARLIER, Problems=[moving]),
        host("3", "web-2", Problems=[moving, failing]),
        host("4", "db", Problems=[moving]),
        host("5", "Web-1"),
        host("6", "web-3", Machines=[{}, {}]),
        host("7", "late", Joined=False, LastProofTime=None, ExpirationTime=NOW),
    ]

    rows, notes = answered(capsys, "hosts", hosts)[0].split("\n\n")

    assert rows.splitlines() == [
        "Name    ID        Services  State     Checked  Cause",
        "web-2   30000000  web       failing   no       web: it fails",
        "db      40000000  web       updating  no       web: it moves",
        "late    70000000  web       expired   -        -",
        "Web-1   50000000  web       current   no       -",
        "web-3   60000000  web       current   no       its key was copied",
        "web-10  20000000  web       offline   no       it has not logged in for 3h",
        "-       10000000  web       invited   -        -",
    ]
    assert "caserver doctor" in notes


def test_ids_with_the_same_beginning_are_shown_whole(capsys: Capture) -> None:
    hosts = [host("aaaaaaaa1", "a"), host("aaaaaaaa2", "b")]

    assert all(each["ID"] in answered(capsys, "hosts", hosts)[0] for each in hosts)


@pytest.mark.parametrize(("given", "is_deleted"), [("db", False), ("db310000", True), ("WEB", True), ("we", False)])
def test_the_name_of_a_missing_host_is_not_taken_for_an_id(given: str, is_deleted: bool, capsys: Capture) -> None:
    hosts = [host("db31", "web")]

    _, requests = answered(capsys, f"hosts delete {given}", hosts, hosts)

    assert (f"DELETE /v1/acl/host/{hosts[0]['ID']}" in requests) == is_deleted


def test_cluster_answers_without_a_leader(capsys: Capture) -> None:
    states = {"ca1": ("alive", "0.4.0"), "ca2": ("failed", "")}
    raft = [{"Node": each, "Address": f"{each}:8300", "Leader": False, "Voter": True} for each in states]
    health = [{"Name": name, "SerfStatus": a, "Version": b, "Healthy": False} for name, (a, b) in states.items()]

    out, requests = answered(capsys, "cluster", "", {"Servers": raft}, {"Servers": health})

    assert out.splitlines()[1:3] == [
        "ca1   ca1:8300  follower  running      0.4.0",
        "ca2   ca2:8300  follower  unreachable  -",
    ]
    assert "no leader" in out
    assert all(each.endswith("?stale=") for each in requests[1:])


async def test_the_text_of_users_keeps_its_words_and_its_row(capsys: Capture) -> None:
    async with guarded() as world:
        await put(world, "/v1/acl/policy", {"Name": "p", "Description": HOSTILE, "Rules": "# connect ca roots"})
        await put(world, "/v1/acl/join-token", {"HostName": "h", "Services": ["web"], "Description": HOSTILE})
        await made_token(world, Description=HOSTILE, Policies=[{"Name": "p"}])

        for line, count in (("policies", 3), ("tokens", 4)):
            out, _ = await run(world, capsys, line)
            assert SHOWN in out
            assert (len(out.splitlines()), max(map(len, out.splitlines()))) == (count, 100)
        for line in ("hosts -detailed", "hosts read h", "tokens -detailed", "policies read p"):
            assert f"{SHOWN} {'x' * 150}\n" in (await run(world, capsys, line))[0]
        assert "# connect ca roots" in (await run(world, capsys, "policies read p"))[0]


async def test_management_tokens_come_first_whatever_their_names(capsys: Capture) -> None:
    async with guarded() as world:
        await made_token(world, 'operator = "read"', Description="a reader")
        hidden = await made_token(world, 'acl = "write"', Description="zz harmless")

        rows = [each.split()[:2] for each in (await run(world, capsys, "tokens"))[0].splitlines()[1:]]
        assert [kind for _, kind in rows] == ["management", "management", "other", "anonymous"]

        assert "zz harmless" in (await run(world, capsys, f"tokens read {rows[1][0]}"))[0]
        await run(world, capsys, f"tokens delete {rows[1][0]}")
        assert hidden["AccessorID"] not in world.log.state.acl.tokens


def test_tokens_of_hosts_and_logins_are_only_counted(capsys: Capture) -> None:
    tokens = [{"AccessorID": f"{n}" * 36, "AuthMethod": each} for n, each in enumerate(("", "(host)", "(host)", "k8s"))]

    assert "2 tokens of hosts and 1 token of logins" in answered(capsys, "tokens", tokens)[0]
    assert len(answered(capsys, "tokens -all", tokens)[0].splitlines()) == 5


@pytest.mark.slow
async def test_every_command_of_a_day_prints_short_names_or_only_json(
    capsys: Capture, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    empty = ("hosts", "auth-methods", "binding-rules", "partners", "services grants")
    lines = (
        *empty,
        *("roots", "cleanups", "cert web", "backup", "jwt-issuer", "version", "tokens delete-logins", "acl enable"),
        *("invite h -service=web", "hosts read h", "hosts update h -service=db", "hosts prune -silent-for=2h"),
        *("hosts delete h", "policies create p", "policies update p -description=d", "policies delete p"),
    )
    async with guarded() as world:
        for line in lines:
            out, err = await run(world, capsys, line)
            assert out
            assert with_short_names(out + err) == out + err
            assert line not in empty or "with: caserver " in out
        assert len(await asyncio.to_thread(glob, "caserver-2*.snap")) == 1
        for line in lines:
            json.loads((await run(world, capsys, f"{line} -format=json"))[0])


def test_invite_prints_only_the_join_string_on_standard_output(capsys: Capture) -> None:
    invited = host("1", "h", Services=["a b"], Join="caserver-join-1/x", JoinToken="x", ExpirationTime=LATER)
    with scripted_server() as server:
        server.answers(json.dumps(invited))
        assert main(["invite", "h", "-service=a b", f"-http-addr={server.address}"], {}) == 0

    out, err = capsys.readouterr()
    assert out == "caserver-join-1/x\n"
    assert "works once, within 4h" in err
    assert "caserver install -join-file=h.join '-service=a b' " in err
    assert json.loads(server.asked[0].body)["HostName"] == "h"


def test_invite_into_a_pipe_names_no_next_step(capsys: Capture) -> None:
    reader, writer = os.pipe()
    with scripted_server() as server, os.fdopen(reader), os.fdopen(writer, "w") as pipe, redirect_stdout(pipe):
        server.answers(json.dumps(host("1", "h", Join="caserver-join-1/x", ExpirationTime=LATER)))
        assert main(["invite", "h", "-service=web", f"-http-addr={server.address}"], {}) == 0

    assert capsys.readouterr().err == "This join string works once, within 4h.\n"


async def test_a_refusal_names_its_cause(capsys: Capture) -> None:
    async with guarded() as world:
        weak = await made_token(world, 'operator = "read"')
        for line, token, cause in (
            ("hosts", UNKNOWN, "Cannot read the list of hosts: the servers do not know your token\n"),
            ("hosts", "", "no token was sent, and this needs the permission 'acl:read'\nTo send the management token"),
            ("hosts", weak["SecretID"], f"your token ({weak['AccessorID'][:8]}) lacks the permission 'acl:read'\n"),
            (f"tokens read {UNKNOWN}", MASTER, "it does not exist"),
            ("acl host list", UNKNOWN, "list of hosts: Unexpected response code: 403 (ACL not found)\n"),
        ):
            assert cause in (await run(world, capsys, line, token=token, code=1))[1]


def test_without_a_server_the_error_says_how_to_get_one(capsys: Capture) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        assert main(["roots", f"-http-addr={address}"], {}) == 1
        with pytest.raises(ClientError) as raised:
            Client(ClientSettings(address)).roots()

    assert capsys.readouterr().err.startswith(f"No server answers at http://{address}: connection refused\nCheck that")
    raised.value.values |= {"address": "http://127.0.0.1:8500"}  # a server may run there on this machine
    text = worded(raised.value, Action("read CA roots"))
    assert text.startswith("No server answers at the default address")
    assert "admin.env" in text
    assert "caserver server -dev" in text


def test_init_shows_short_names_also_in_a_pipe(tmp_path: Path, capsys: Capture) -> None:
    assert main(["init", f"-out={tmp_path}/piped", "ca1=127.0.0.1"], {}) == 0
    piped = capsys.readouterr().out
    with screen() as terminal, redirect_stdout(terminal.stream):
        assert main(["init", f"-out={tmp_path}/shown", "ca1=127.0.0.1"], {}) == 0
    shown = terminal.seen

    assert with_short_names(piped) == piped
    assert "caserver doctor" in shown
    assert with_short_names(shown) == shown


def test_a_wrong_argument_gets_an_example(capsys: Capture) -> None:
    assert main(["revoke", "app-3"], {}) == 1
    assert "Example: caserver revoke -host=" in capsys.readouterr().err
    assert main(["connect", "ca", "revoke", "app-3"], {}) == 1
    assert "Example: caserver connect ca revoke -host=" in capsys.readouterr().err


def test_a_released_name_keeps_its_errors_on_a_terminal(capsys: Capture) -> None:
    assert main(["reload", "-nope"], {}) == 1
    with screen() as terminal, redirect_stderr(terminal.stream):
        assert main(["reload", "-nope"], {}) == 1

    assert terminal.seen == capsys.readouterr().err


async def test_your_own_token_beats_the_token_file_of_the_admin_shell(tmp_path: Path, capsys: Capture) -> None:
    (tmp_path / "management.token").write_text(MASTER)
    async with guarded() as world:
        environ = {"CONSUL_HTTP_TOKEN_FILE": str(tmp_path / "management.token"), "CASERVER_HTTP_TOKEN": UNKNOWN}
        environ["CASERVER_HTTP_ADDR"] = "{}:{}".format(*world.server.addresses[0])

        assert await asyncio.to_thread(main, ["tokens"], environ) == 1
        assert "do not know your token" in capsys.readouterr().err
        assert await asyncio.to_thread(main, ["acl", "token", "list"], environ) == 0  # as in the releases


async def test_replace_with_your_own_token_spares_that_of_the_admin_shell(tmp_path: Path, capsys: Capture) -> None:
    async with guarded() as world:
        manager, own = [(await made_token(world, 'acl = "write"'))["SecretID"] for _ in range(2)]
        (file := tmp_path / "management.token").write_text(manager)
        environ = {
            "CONSUL_HTTP_TOKEN_FILE": str(file),
            "CASERVER_HTTP_ADDR": "{}:{}".format(*world.server.addresses[0]),
        }

        for flags, variables in (([], {"CASERVER_HTTP_TOKEN": own}), ([f"-token={own}"], {})):
            assert await asyncio.to_thread(main, ["tokens", "replace", *flags], environ | variables) == 1
            assert "give that file with -token-file" in capsys.readouterr().err
            assert file.read_text() == manager
        assert await asyncio.to_thread(main, ["tokens", "replace"], environ) == 0
        assert file.read_text() != manager


async def test_cert_says_that_nothing_renews_its_leaf(capsys: Capture) -> None:
    async with guarded() as world:
        assert "Nothing renews this leaf.\n" in (await run(world, capsys, "cert web"))[0]


async def test_revoke_takes_the_ids_that_the_lists_show(capsys: Capture) -> None:
    async with guarded() as world:
        token = (await made_token(world, 'operator = "read"'))["AccessorID"]
        invited = json.loads((await run(world, capsys, "invite -service=web -format=json"))[0])["ID"]

        assert token in (await run(world, capsys, f"revoke -dry-run -accessor-id={token[:8]}"))[0]
        assert f"hosts delete -id={invited}" in (await run(world, capsys, f"revoke -host={invited[:8]}", code=1))[1]
        for refused in (f"revoke -accessor-id={token[:7]}", f"connect ca revoke -accessor-id={token[:8]}"):
            assert "no token has this accessor ID" in (await run(world, capsys, refused, code=1))[1]
        assert "revoke -continue" in (await run(world, capsys, "revoke -accessor-id=0123abcd", code=1))[1]


async def test_revoke_can_be_repeated_with_the_short_id_of_the_token_that_it_has_deleted(capsys: Capture) -> None:
    async with guarded() as world:
        token = (await made_token(world, 'operator = "read"'))["AccessorID"]
        await put(world, f"/v1/connect/ca/revoke?accessor-id={token}", None)

        assert token[:8] not in (await run(world, capsys, "tokens"))[0]
        out, _ = await run(world, capsys, f"revoke -dry-run -format=json -accessor-id={token[:8]}")
        assert json.loads(out)["Stolen"] == [f"token {token}"]
        assert "No host has an ID" in (await run(world, capsys, f"revoke -host={token[:8]}", code=1))[1]


WHOLE = "db310000-0000-4000-8000-000000000000"


@pytest.mark.parametrize(
    ("stolen", "given", "sent"),
    [
        (f"host {WHOLE}", "db310000", WHOLE),
        (f"host web-1 ({WHOLE})", "db310000", WHOLE),
        (f"host 2026AB01 ({WHOLE})", "2026ab01", "2026ab01"),
    ],
)
def test_revoke_finds_the_host_that_it_has_deleted(capsys: Capture, stolen: str, given: str, sent: str) -> None:
    latest = {"Stolen": ["all roots", stolen], "Warnings": []}

    _, requests = answered(capsys, f"revoke -host={given} -dry-run -format=json", [], latest, {}, latest)

    assert requests[1] == "PUT /v1/connect/ca/revoke?plan=true"
    assert f"host={sent}&" in requests[-1]


def test_a_revocation_that_a_full_disk_stops_says_that_it_is_unfinished(capsys: Capture) -> None:
    report = {"RootIDs": ["aa"], "Steps": ["Delete host web-1."], "Unknown": "", "Warnings": []}
    with Path("/dev/full").open("w") as full, redirect_stdout(full), scripted_server() as server:
        server.answers_in_turn("{}", json.dumps(report))
        assert main(["revoke", "-host=web-1", f"-http-addr={server.address}"], {}) == 1

    err = capsys.readouterr().err
    assert "The revocation may be unfinished" in err
    assert "Cannot write the output: No space left on device" in err


def test_revoke_prefers_the_name_of_a_host_to_the_id_of_another_one(capsys: Capture) -> None:
    hosts = [host("1", "DB310000"), host("db31", "web")]

    _, requests = answered(capsys, "revoke -host=db310000 -dry-run -format=json", hosts, {}, {"Warnings": []})

    assert "host=db310000&" in requests[-1]


async def test_review_translates_its_headings_but_not_the_text_of_users(capsys: Capture) -> None:
    async with guarded() as world:
        await made_token(world, 'operator = "read"', Description="CONSUL_CACERT, acl host list")
        out, _ = await run(world, capsys, "review")

    assert '"CONSUL_CACERT, acl host list"' in " ".join(out.split())
    assert "(caserver tokens delete)" in out


def test_only_the_parentheses_of_the_status_are_removed_from_an_error() -> None:
    error = UnexpectedResponse(400, "a (b)\nc")
    error.remedy = "ask the leader (ca1) again"
    text = worded(error)

    assert text == "a (b)\nc\nAsk the leader (ca1) again"


@pytest.mark.parametrize("spelling", ["roots", "connect ca roots"])
@pytest.mark.parametrize("prefixes", [["CONSUL"], ["CASERVER"], ["CASERVER", "CONSUL"]])
def test_a_message_names_the_variable_whose_value_is_used(spelling: str, prefixes: list[str], capsys: Capture) -> None:
    environ = {f"{prefix}_HTTP_SSL_VERIFY": "false" for prefix in prefixes}
    with scripted_server() as server:
        main(
            [*spelling.split(), "-ca-file=/dev/null", f"-http-addr=https://{server.address.removeprefix('http://')}"],
            environ,
        )

    assert f"because {prefixes[0]}_HTTP_SSL_VERIFY is false" in capsys.readouterr().err


async def test_a_backup_on_a_stream_keeps_standard_output_free(capsys: Capture) -> None:
    async with guarded() as world:
        out, err = await run(world, capsys, "backup /dev/null")

    assert (out, err.startswith("Saved and verified")) == ("", True)


def test_https_to_a_plain_port_is_not_blamed_on_the_ca(capsys: Capture) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        listener.settimeout(HANG_LIMIT)  # the command may end before it connects
        code = pool.submit(main, ["roots", f"-http-addr=https://127.0.0.1:{listener.getsockname()[1]}"], {})
        with listener.accept()[0] as connection:
            connection.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")
            assert code.result() == 1

    assert capsys.readouterr().err.endswith(
        "the answer is not TLS\nUse the HTTPS port of the server, or write http://\n"
    )


def test_an_error_of_the_system_is_shown_without_its_number() -> None:
    text = worded(FileNotFoundError(2, "No such file", "a/b"), Phrase("Nothing was exported"))

    assert text == "Nothing was exported: No such file: 'a/b'"


def test_a_quoted_value_keeps_the_number_of_an_error(capsys: Capture) -> None:
    assert main(["roots", "-format=a: [Errno 2] b"], {}) == 1

    assert '"a: [Errno 2] b"' in capsys.readouterr().err


@pytest.mark.parametrize(("kept", "warns"), [(True, False), (False, True)])
@pytest.mark.parametrize("spelling", ["cluster https-ca", "operator keyring https-ca"])
def test_https_ca_warns_if_no_former_ca_stays_in_the_file(
    spelling: str, tmp_path: Path, capsys: Capture, kept, warns
) -> None:
    former, new = (HttpsCA(Keyring([bytes([each]) * 32])).pems[0] for each in (1, 2))
    (file := tmp_path / "ca.pem").write_text(former, newline="\r\n")
    with scripted_server() as server:
        server.answers(json.dumps({"Certificates": [new, former] if kept else [new]}))
        assert main([*spelling.split(), f"-out={file}", f"-http-addr={server.address}"], {}) == 0

    assert new in file.read_text()
    assert ("belongs to another cluster" in capsys.readouterr().err) == warns


@pytest.mark.parametrize(("spelling", "code"), [("tokens replace", 1), ("acl token replace", 0)])
async def test_replace_says_that_the_file_has_another_token(
    spelling: str, code: int, tmp_path: Path, capsys: Capture
) -> None:
    async with guarded() as world:
        former = (await made_token(world, 'acl = "write"'))["SecretID"]
        (file := tmp_path / "token").write_text(former)
        environ = {"CONSUL_HTTP_ADDR": "{}:{}".format(*world.server.addresses[0]), "CONSUL_HTTP_TOKEN_FILE": str(file)}

        assert await asyncio.to_thread(main, [*spelling.split(), f"-token={MASTER}"], environ) == code

    said = capsys.readouterr().err
    assert said.count("give that file with -token-file") == 1
    assert "-token-file is given" not in said
    assert (file.read_text() == former) == bool(code)
