"""A message spells our commands and variables as the user does, and prints every value of the user unchanged."""

import json
import shlex
from contextlib import redirect_stdout

import pytest

from caserver.cli import main
from caserver.cli.frame.failures import Action, ActionFailed, CommandFailed, UsageError
from caserver.cli.frame.flags import Command, Flag, options
from caserver.cli.printers.output import as_json, complain, say, table, with_short_remedies
from caserver.cli.released.printer import FrozenPrinter, KeptNamePrinter
from caserver.cli.wording.printer import printing_with
from caserver.cli.wording.references import command_name, resolved, translated, variable_name
from caserver.commands import names_in_messages, with_short_names
from tests.testkit.doubles.screen import screen
from tests.testkit.doubles.scripted import scripted_server

ADVICE = f"set {variable_name('CACERT')}, then run {command_name('doctor')}"
SHORT = "set CASERVER_CACERT, then run caserver doctor"
LONG = "set CONSUL_CACERT, then run caserver connect ca doctor"
SENT = "run caserver connect ca doctor"  # in a sentence of a server
SHOWN = "run caserver doctor"
VALUES = [
    "caserver agent.join",
    "acl token list",
    "CONSUL_CACERT",
    "a: open b: c",
    "[Errno 2] b",
    "Unexpected response code: 1 ()",
    "{name}",
]


@pytest.fixture(autouse=True)
def _own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def server():
    with scripted_server() as started:
        yield started


@pytest.mark.parametrize("name", VALUES)
def test_the_next_step_names_the_file_that_invite_has_written(name, server, tmp_path, capsys):
    times = {"CreateTime": "2026-11-23T12:00:00Z", "ExpirationTime": "2026-11-23T13:00:00Z"}
    server.answers(json.dumps({"ID": "1", "Name": "d", "Services": ["x"], "Join": "caserver-join-1/x", **times}))

    assert main(["invite", "d", "-service=x", f"-out={name}", f"-http-addr={server.address}"], {}) == 0

    (step,) = (line for line in "".join(capsys.readouterr()).splitlines() if "caserver install" in line)
    assert f"-join-file={name}" in shlex.split(step)
    assert (tmp_path / name).exists()


@pytest.mark.parametrize("value", VALUES)
@pytest.mark.parametrize(
    "line",
    [
        "roots -format=%",
        "roots -http-addr=unix://%",
        "roots -ca-file=%",
        "backup inspect %",
        "restore %",
        "sign -csr-file=%",
        "config replace -config-file=%",
        "policies create p -rules=@%",
    ],
)
def test_an_error_repeats_a_value_unchanged(line, value, server, capsys):
    words = [word.replace("%", value) for word in line.split()]

    assert main(words, {"CASERVER_HTTP_ADDR": f"https://{server.address.removeprefix('http://')}"}) == 1
    assert value in capsys.readouterr().err


@pytest.mark.parametrize("value", VALUES)
@pytest.mark.parametrize("quote", "\"'")
def test_the_sentence_of_a_server_is_translated_around_its_values(value, quote, server, capsys):
    sentence = f"the host's name {quote}{value}{quote} is taken; "
    server.answers(sentence + SENT, 400)

    assert main(["roots", f"-http-addr={server.address}"], {}) == 1
    assert capsys.readouterr().err == f"Cannot read CA roots: {sentence}{SHOWN}\n"


@pytest.mark.parametrize("spelling", ["roots", "connect ca roots"])
def test_a_name_in_the_sentence_of_a_server_is_no_variable(spelling, server, capsys):
    server.answers("to allow it again, run: caserver connect ca allow CONSUL_HTTP_ADDR", 400)

    assert main(spelling.split(), {"CASERVER_HTTP_ADDR": server.address}) == 1
    assert " allow CONSUL_HTTP_ADDR" in capsys.readouterr().err


@pytest.mark.parametrize("ending", ["ACL not found", "No cluster leader"])
def test_a_refusal_that_ends_like_another_one_keeps_its_words(ending, server, capsys):
    server.answers(f"no service is named {ending}", 400)

    assert main(["roots", f"-http-addr={server.address}"], {}) == 1
    assert capsys.readouterr().err == f"Cannot read CA roots: no service is named {ending}\n"


@pytest.mark.parametrize("path", ["caserver agent.hcl", "/etc/acl token list", "caserver agent/a.hcl"])
def test_a_path_in_a_sentence_is_no_command(path):
    assert resolved(translated(f"cannot read {path}; {SENT}.")) == f"cannot read {path}; {SHOWN}."


@pytest.mark.parametrize("value", ["caserver agent", "before connect ca rotate (2)", "ca", "run", ""])
def test_a_known_value_stays_and_hides_no_command(value):
    assert resolved(translated(f"{value} is down; {SENT}.", value)) == f"{value} is down; {SHOWN}."


@pytest.mark.slow
def test_a_translated_sentence_has_short_names_or_its_own_words():
    for words in names_in_messages():
        sentence = f"run `{words} -x`, or caserver {words}."

        assert resolved(translated(sentence)) == with_short_names(sentence)
        with printing_with(FrozenPrinter({})):
            assert resolved(translated(sentence)) == sentence


def test_the_remedy_of_a_check_keeps_its_subject_in_json():
    check = {"Subject": "before connect ca rotate", "Remedy": f"copy before connect ca rotate, and {SENT}"}

    (shown,) = json.loads(as_json(with_short_remedies([check])))

    assert shown["Remedy"] == f"copy before connect ca rotate, and {SHOWN}"


def test_a_name_that_was_always_short_decides_for_each_stream(capsys):
    with screen() as terminal, redirect_stdout(terminal.stream), printing_with(KeptNamePrinter({})):
        say(ADVICE)
        complain(ADVICE)

    assert (terminal.seen, capsys.readouterr().err) == (f"{SHORT}\n", f"{LONG}\n")


def test_json_tables_help_and_exceptions_have_the_words_of_a_reference():
    command = Command("x", ADVICE, lambda *_: 0, flags=options(Flag("y", ADVICE)))

    assert json.loads(as_json({"Next": [ADVICE]})) == {"Next": [SHORT]}
    assert table([[ADVICE, "a"], [SHORT, "b"]]) == f"{SHORT}  a\n{SHORT}  b\n"
    assert command.help().count(SHORT) == 2
    assert command.summary == str(UsageError(ADVICE)) == str(CommandFailed(ADVICE)) == SHORT
    assert str(ActionFailed(Action("go on"), ADVICE)) == f"Cannot go on: {SHORT}"
